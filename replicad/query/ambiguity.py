"""Refuse the tokens that could mean two things.

People bring the habits of Kibana, Splunk, GitHub, SQL and grep. Most of what they type fits our grammar, but as a text
that no record has, and "nothing found" is the worst wrong answer in an audit. So each check here raises BadRequest with
the spelling for each meaning. Escapes pass all checks, and quotes all but that for a wildcard.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_interface

from replicad.errors import BadRequest
from replicad.query.addresses import parse_address
from replicad.query.canonical import in_quotes, quote_text
from replicad.query.tokens import ESCAPE, FOREIGN_KEYWORDS, KEYWORDS, Token, excerpt, invalid_query

_OTHER_QUOTES = "'`\u2018\u2019\u201a\u201c\u201d\u201e\u00ab\u00bb\u300c\uff02"
_DASHES = "\u2010\u2011\u2013\u2014\u2212"  # word processors make them of a minus

#: Patterns in a token without quotes, each with its fault and the remedy. The first one that is found counts.
_FOREIGN_SYNTAX = (
    (r"[{}]", "braces are not supported; write field:value, field:[1 TO 5] or field:(>1 AND <5)"),
    (r"[=!|]~|\^|^\.\*", "regular expressions and boosts are not supported; write a pattern such as field:abc*"),
    (r"&&|^&$", "& is no operator; write AND"),
    (r"\|", "| is no operator; write OR for alternatives, and use the command count for statistics"),
    (r"!=|<>|^!", "this is no operator; write NOT before a condition, as in NOT field:value"),
    (r"[<>]", "a comparison needs a field and a colon; write field:>5"),
    (r"=|\uff1a", "this is no operator; write field:value"),
    (r"\?", "? is no wildcard; write * for any characters"),
    (r"~", "similar or near words are not supported; write a pattern such as abc*"),
    (r"^\+", "+ is no operator; omit it, because a record must meet all conditions"),
    (rf"^[{_DASHES}]", "a dash is no operator; write NOT"),
)
_FOREIGN_COMPARISON = re.compile(r'([\w@.-]++)(==?|!=|<>|[<>]=?)("[^"]*+"|[\w@.:/*-]++)(?![^\s)])')
_OUR_COMPARISONS = {"=": "{}:{}", "==": "{}:{}", "!=": "NOT {}:{}", "<>": "NOT {}:{}"}
_REGEX = re.compile(r"/(?>(?:\\.|[^\\/])+)/(?![^\s)])", re.DOTALL)  # with spaces, it is several tokens
_ENDS_WITH_ROOT_PATH = re.compile(r" (?:AND|OR|NOT) (?:[\w@.-]++:)?\(?/$")  # `f:(/a OR /)` only looks like one
_REGEX_WILDCARD = re.compile(r"[^\\*]*[^\W\d]\.\*[^\\]+")  # as in failed.*root
_DOTTED_RANGE = re.compile(r"(\*|-?\d[\d:TZ-]*+(?:\.\d+)?)\.\.(\*|-?\d[\d.:TZ-]*+)")
_LIKE_A_NETWORK = re.compile(r"(?:\d{1,3}(?:\.\d{1,3}){2,3}|[0-9a-fA-F:]{0,39}::[0-9a-fA-F:]{0,39})/\d{1,3}")
_MAC_ADDRESS = re.compile(r"[0-9a-fA-F]{2}(?::[0-9a-fA-F]{2}){5,}")

_VALUE_ENDS = ("TEXT", "QUOTED", "RPAR", "RSQB")


def ambiguous(token: Token, problem: str, *, index: int = 0) -> BadRequest:
    """Return the error for a fault at this index of a token. It adds how to search for the token as it is."""
    if token.kind == "FIELD":
        literal = "For a text, use quotes; in a field's name, write \\ before the character"
    elif len(token.pieces) > 1:  # quotes would turn off the wildcards
        literal = "For the character itself, write \\ before it"
    else:
        literal = f"For the text itself, write {in_quotes(excerpt(token.text))}"
    return invalid_query(token.start + index, f"{problem}. {literal}")


def check_token(token: Token, previous: Token | None, query: str) -> None:
    """Refuse what is wrong with a token at any place in a query."""
    if previous is not None and previous.end == token.start and previous.kind in _VALUE_ENDS:
        _check_neighbors(previous, token)
    regex = _REGEX.match(query, token.start)
    if regex and not _ENDS_WITH_ROOT_PATH.search(regex[0]):
        raise ambiguous(token, "regular expressions are not supported; write a pattern such as *abc*")
    _check_escapes(token)
    if token.kind in ("TEXT", "FIELD"):
        if previous is None or previous.kind != "FIELD":
            _check_no_option(token)
            _check_foreign_comparison(token, query)
        _check_characters(token)


def check_field(name: Token, value: Token) -> None:
    """Refuse a FIELD that may be the beginning of a text. ``value`` is the token after it."""
    whole = Token("TEXT", name.source + value.source, name.start) if value.kind == "TEXT" else name
    if name.source[0] in "0123456789":
        check_network(whole)
        raise ambiguous(whole, f"a field's name cannot begin with a digit; write \\{excerpt(name.source)} for a field")
    if name.source.startswith("-"):
        raise ambiguous(whole, "a field's name cannot begin with -; write NOT field:value to exclude records")
    check_field_name(name)
    has_two_colons = value.source.startswith(":") and parse_address(value.text.partition("/")[0]) is None
    if has_two_colons or value.source.startswith("//") or _MAC_ADDRESS.fullmatch(whole.source):
        as_field = excerpt(f"{name.source}({value.source})")
        problem = f"this colon may not end a field's name; write {as_field} if it does"
        raise ambiguous(whole, problem, index=len(name.source) - 1)


def check_field_name(name: Token) -> None:
    """Refuse a pattern for the names of fields."""
    if len(name.pieces) > 1:
        raise invalid_query(
            name.start + name.masked.index("*"),
            "a field's name cannot have a wildcard; join whole names with OR, or search for the value without a field",
        )


def check_word(token: Token) -> None:
    """Refuse a TEXT that stands where an operator could."""
    word = token.source
    if word.upper() in KEYWORDS:
        raise ambiguous(token, f"operators are in upper case; write {word.upper()} for the operator")
    if word in FOREIGN_KEYWORDS:
        raise ambiguous(token, f"{word} is no operator; write field:(a OR b), field:*abc* or field:[1 TO 5]")
    if re.match(r"-[^\d.]", word):
        raise misplaced_minus(token)


def misplaced_minus(token: Token) -> BadRequest:
    """Return the error for a text that begins with a minus."""
    excluded = excerpt(token.source.lstrip("-")) or "before a condition"
    return ambiguous(token, f"- negates only a field, quotes or parentheses; write NOT {excluded} to exclude it")


def check_text(token: Token) -> None:
    """Refuse a TEXT without a field that is no address."""
    if token.source.startswith("-"):
        raise misplaced_minus(token)
    if ":" in token.masked:
        problem = "a colon needs a field before it and a value after it; write field:value without spaces"
        raise ambiguous(token, problem, index=token.masked.index(":"))
    if _REGEX_WILDCARD.fullmatch(token.source):
        problem = f"a dot is no wildcard; write {excerpt(token.source.replace('.*', '*'))}"
        raise ambiguous(token, problem, index=token.source.index(".*"))
    _check_list(token, prefix="")


def check_value(token: Token, *, prefix: str) -> None:
    """Refuse a TEXT as a value. ``prefix`` is its field with the colon."""
    if token.source in ("null", "NULL"):
        raise ambiguous(token, f"null is no value; write NOT {prefix}* for the records without a value")
    if token.source != "*..*" and (match := _DOTTED_RANGE.fullmatch(token.source)):
        problem = f".. makes no range; write {prefix}[{excerpt(match[1])} TO {excerpt(match[2])}]"
        raise ambiguous(token, problem, index=match.end(1))
    _check_list(token, prefix=prefix)


def check_quoted_text(token: Token) -> None:
    """Refuse a QUOTED without a field that has a star. It is a wildcard for Splunk, and nothing for Lucene."""
    pieces = token.unquoted.pieces
    if len(pieces) > 1:
        pattern = excerpt(quote_text(pieces))
        literal = excerpt(in_quotes(token.text)) if any(pieces) else r"*\**"
        problem = f"in quotes, * is no wildcard; write {pattern} for the pattern, or {literal} for the character"
        raise invalid_query(token.start + token.masked.index("*"), problem)


def check_words_after_value(field: Token, value: Token, words: Sequence[Token], *, is_negated: bool) -> None:
    """Refuse the TEXTs after an unquoted value if they look like one pattern with it, or if it is negated.

    Other values that are cut short find nothing, and that answer has a note. Under NOT, they find the wrong records.
    """
    begins_pattern = value.masked.startswith("*") and not value.masked.endswith("*")
    if is_negated or begins_pattern or any("*" in word.masked for word in words):
        whole = Token("TEXT", r"\ ".join(token.source for token in (value, *words)), value.start)
        one_value = excerpt(whole.source if len(whole.pieces) > 1 else in_quotes(whole.text))
        prefix = excerpt(field.source)
        remedy = f"write {prefix}{one_value} for one value, or ... AND {excerpt(words[0].source)} for a text"
        raise invalid_query(words[0].start, f"a space ends a value; {remedy} in the payload")


def check_network(token: Token) -> None:
    """Refuse a TEXT that is nearly a network."""
    interface = None
    if "/" in token.text:
        with suppress(ValueError):
            interface = ip_interface(token.text)
    if interface is None:
        if _LIKE_A_NETWORK.fullmatch(token.text):
            raise ambiguous(token, "this is no network; write one such as 10.0.0.0/8 or 2001:db8::/32")
    elif int(interface.ip) != int(interface.network.network_address):
        raise ambiguous(token, f"this address does not begin its network; write {interface.network} for the network")
    elif "." in token.text.partition("/")[2]:
        raise ambiguous(token, f"a network needs the length of its prefix; write {interface.network}")


def _check_list(token: Token, *, prefix: str) -> None:
    """Refuse values with commas between them."""
    # pySigma does not escape commas. No list has escapes, or is one text between two wildcards.
    if "," not in token.source or "\\" in token.source or re.fullmatch(r"\*[^*]+\*", token.source):
        return
    values = token.source.split(",")
    alternatives = excerpt(" OR ".join(values)) if all(values) else "a OR b"
    raise ambiguous(token, f"a comma makes no list; write {prefix}({alternatives})", index=len(values[0]))


def _check_neighbors(previous: Token, token: Token) -> None:
    """Refuse a token that follows a value without a space."""
    if token.kind in ("RPAR", "RSQB") or (token.kind in KEYWORDS and previous.kind != "TEXT"):
        return
    if previous.is_quoted and token.source.startswith(":"):
        problem = r'a field has no quotes; write user.name:"value" with its whole path, and \ before a space in it'
    elif "*" in (previous.source, token.source) and (previous.is_quoted or token.is_quoted):
        problem = r"a pattern has no quotes; write \ before each space, as in *two\ words*"
    elif token.source.startswith(","):
        problem = "a comma makes no list; write field:(a OR b)"
    elif token.source.startswith(("~", "^")):
        problem = "near words and boosts are not supported; omit this, or join the words with AND"
    elif token.kind == "LSQB":
        problem = "arrays add nothing to a field's name; write a.b:value for a[0].b, or put a text with [ in quotes"
    else:
        problem = (
            r"two conditions need a space between them; add one, or put the whole text in quotes, with \" for a quote"
        )
    raise invalid_query(token.start, problem)


def _check_escapes(token: Token) -> None:
    """Refuse a backslash that escapes nothing special, as in a path of Windows. It would silently vanish."""
    for escape in ESCAPE.finditer(token.source):
        begins_name = token.kind == "FIELD" and escape.start() == 0 and escape[1].isdigit()
        if escape[1].isalnum() and not begins_name:
            raise invalid_query(
                token.start + escape.start(),
                rf'{escape[0]} is no escape; write each backslash twice, and a text in quotes, as in "C:\\Windows"',
            )


def _check_no_option(token: Token) -> None:
    """Refuse an option of the command line that has slipped into the quotes of the query."""
    if token.kind == "TEXT" and re.match(r"--[a-z]", token.source):
        raise ambiguous(token, f"a query has no options; give {excerpt(token.source)} outside of the query's quotes")


def _check_foreign_comparison(token: Token, query: str) -> None:
    """Refuse ``a=b``, ``a!=b`` and ``a>5`` with their translation."""
    if match := _FOREIGN_COMPARISON.match(query, token.start):
        name, operator, value = match.groups()
        translation = _OUR_COMPARISONS.get(operator, "{}:" + operator + "{}").format(name, value)
        whole = Token("TEXT", match[0], token.start)
        raise ambiguous(whole, f"a field needs a colon; write {excerpt(translation)}", index=len(name))


def _check_characters(token: Token) -> None:
    masked = token.masked
    if masked in KEYWORDS:  # the grammar allows no operator here
        raise ambiguous(token, f"{masked} is misplaced; write a AND b, a OR b, or NOT field:value")
    if masked[0] in _OTHER_QUOTES:
        raise invalid_query(token.start, f'{masked[0]} does not quote; use straight double quotes, as in "two words"')
    for pattern, problem in _FOREIGN_SYNTAX:
        if match := re.search(pattern, masked):
            raise ambiguous(token, problem, index=match.start())
    if masked.endswith(";") and "\\" not in masked:  # pySigma escapes much, but no semicolon
        raise ambiguous(token, "a condition does not end with a semicolon; omit it", index=len(masked) - 1)
    for index, char in enumerate(masked):
        if not char.isprintable():
            raise invalid_query(token.start + index, f"{char} is invisible; remove it, or put the text in quotes")
