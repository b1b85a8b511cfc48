---
# Let the hosts' names resolve to addresses whose last number starts with `tens`.
- name: Publish the names
  ansible.builtin.blockinfile:
    path: /etc/hosts
    block: |
      {% for host in groups['lab'] %}
      198.18.{{ lab_number }}.{{ tens }}{{ loop.index }} {{ host }}.test
      {% endfor %}
