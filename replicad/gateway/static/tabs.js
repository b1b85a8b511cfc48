// Tab navigation, following https://www.w3.org/WAI/ARIA/apg/patterns/tabs/.

import { goTo } from "./state.js";
import { $ } from "./text.js";

const tabs = [...$("tabs").children];

for (const tab of tabs) tab.addEventListener("click", () => goTo({ tab: tab.dataset.tab }));
$("tabs").addEventListener("keydown", (event) => {
  const index = tabs.indexOf(event.target);
  const [previous, following] = [tabs.at(index - 1), tabs[(index + 1) % tabs.length]];
  const next = { ArrowLeft: previous, ArrowRight: following, Home: tabs[0], End: tabs.at(-1) }[event.key];
  if (!next || event.altKey || event.metaKey) return;
  event.preventDefault();
  next.focus();
  next.click();
});

/** Activate the tab selected in the state. */
export function showTab(state) {
  for (const tab of tabs) {
    const isSelected = tab.dataset.tab === state.tab;
    tab.ariaSelected = isSelected;
    tab.tabIndex = isSelected ? 0 : -1;
    $(tab.getAttribute("aria-controls")).hidden = !isSelected;
  }
}
