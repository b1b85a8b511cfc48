"""Reject ambiguous tokens in search queries.

Users often try syntax from Kibana, Splunk, GitHub, SQL or grep. Most of it would parse here as a text search that
matches nothing, and a misleading empty result is the worst outcome in an audit. The checks in this module therefore
raise BadRequest with a message that shows how to express each likely meaning. Users can bypass any check by escaping,
or any check except the one for wildcards by quoting.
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
_DASHES = "\u2010\u2011\u2013\u2014\u2212"  # word processors substitute these for a hyphen

#: Patterns to reject in an unquoted token, each with its error message. The first match wins.
_FOREIGN_SYNTAX = (
    (r"[{}]", "braces are not supported; write field:value, field:[1 TO 5] or field:(>1 AND <5)"),
    (r"[=!|]~|\^|^\.\*", "regular expressions must be between slashes; write field:/^abc/, with \\/ for a slash"),
    (r"&&|^&$", "& is not an operator; use AND"),
    (r"\|", "| is not an operator; use OR for alternatives, or the count command for statistics"),
    (r"!=|<>|^!", "unsupported operator; to negate a condition, write NOT field:value"),
    (r"[<>]", "a comparison requires a field name and a colon; write field:>5"),
    (r"=|\uff1a", "unsupported operator; write field:value"),
    (r"~", "fuzzy and proximity searches are not supported; write a pattern such as abc*"),
    (r"^\+", "+ is not an operator; omit it, because all conditions are required by default"),
    (rf"^[{_DASHES}]", "a dash is not an operator; use NOT"),
)
_FOREIGN_COMPARISON = re.compile(r'([\w@.-]++)(==?|!=|<>|[<>]=?)("[^"]*+"|[\w@.:/*-]++)(?![^\s)])')
_OUR_COMPARISONS = {"=": "{}:{}", "==": "{}:{}", "!=": "NOT {}:{}", "<>": "NOT {}:{}"}
#: Text between two slashes that is more likely to be a path than a regular expression.
_DIRECTORY_NAME = re.compile(r"(?:[\w.@~-]|\\[ -])+(?:(?<!\.)\*)?")
_BETWEEN_PATHS = re.compile(
    r"""
    .* [ ](?:AND|OR|NOT)[ ] (?:[\w@.-]++:)? \(? \Z                     # as in src:/etc OR dst:/
    | [\w.@~*-]*+ [)]*+ (?=\s) .*? \s (?: (?:AND|OR|NOT)\s | [-(]*+[\w@.-]++:(?!\s) | \Z )
    """,
    re.VERBOSE | re.DOTALL,
)
_REGEX_WILDCARD = re.compile(r"[^\\*]*[^\W\d]\.\*[^\\]+")  # as in failed.*root
_DOTTED_RANGE = re.compile(r"(\*|-?\d[\d:TZ-]*+(?:\.\d+)?)\.\.(\*|-?\d[\d.:TZ-]*+)")
_LIKE_A_NETWORK = re.compile(r"(?:\d{1,3}(?:\.\d{1,3}){2,3}|[0-9a-fA-F:]{0,39}::[0-9a-fA-F:]{0,39})/\d{1,3}")
_MAC_ADDRESS = re.compile(r"[0-9a-fA-F]{2}(?::[0-9a-fA-F]{2}){5,}")

_VALUE_ENDS = ("TEXT", "QUOTED", "RPAR", "RSQB")


def ambiguous(token: Token, problem: str, *, index: int = 0) -> BadRequest:
    """Build an error for the character at ``index`` in the token, with advice on matching the token literally."""
    if token.kind == "FIELD":
        literal = "To search for text, quote it; in a field name, escape the character with \\"
    elif len(token.pieces) > 1:  # quoting would disable the wildcards
        literal = "To match the character literally, escape it with \\"
    else:
        literal = f"To match it literally, write {in_quotes(excerpt(token.text))}"
    return invalid_query(token.start + index, f"{problem}. {literal}")


def check_token(token: Token, previous: Token | None, query: str) -> None:
    """Run the checks that apply to a token anywhere in a query."""
    if previous is not None and previous.end == token.start and previous.kind in _VALUE_ENDS:
        _check_neighbors(previous, token)
    if token.kind == "REGEX":
        _check_not_a_path(token)
        return
    if token.source.startswith("/") and r"\\/" in token.source:  # pySigma writes this for a rule's own \/
        raise ambiguous(token, r"\\/ ends a regular expression; write \/ for a slash inside it")
    if re.fullmatch(r"/[^/]+/i", token.source):
        raise ambiguous(token, f"flags go inside a regular expression; write /(?i){excerpt(token.source[1:-1])}")
    _check_escapes(token)
    if token.kind in ("TEXT", "FIELD"):
        if previous is None or previous.kind not in ("FIELD", "EXACT"):
            _check_no_option(token)
            _check_foreign_comparison(token, query)
        _check_characters(token)


def _check_not_a_path(regex: Token) -> None:
    body = regex.source[1:-1]
    if _DIRECTORY_NAME.fullmatch(body):
        as_path = f"\\{excerpt(regex.source)}" if "*" in body else in_quotes(excerpt(regex.text))
    elif _BETWEEN_PATHS.match(body):
        as_path = f"\\{excerpt(regex.source)}"
    else:
        return
    remedy = f"write {as_path} for a path, or /({excerpt(body)})/ for a regular expression"
    raise invalid_query(regex.start, f"ambiguous slashes; {remedy}")


def check_field(name: Token, value: Token) -> None:
    """Reject a FIELD token that may really be the start of a search term, such as ``https:`` in a URL.

    ``value`` is the token after the colon.
    """
    whole = Token("TEXT", name.source + value.source, name.start) if value.kind == "TEXT" else name
    if name.source[0] in "0123456789":
        check_network(whole)
        raise ambiguous(whole, f"a leading digit in a field name must be escaped; write \\{excerpt(name.source)}")
    if name.source.startswith("-"):
        raise ambiguous(whole, "a field name cannot start with -; write NOT field:value to exclude records")
    check_field_name(name)
    has_two_colons = value.source.startswith(":") and parse_address(value.text.partition("/")[0]) is None
    if has_two_colons or value.source.startswith("//") or _MAC_ADDRESS.fullmatch(whole.source):
        as_field = excerpt(f"{name.source}({value.source})")
        problem = f"ambiguous colon; if it follows a field name, write {as_field}"
        raise ambiguous(whole, problem, index=len(name.source) - 1)


def check_field_name(name: Token) -> None:
    """Reject wildcards in a field name."""
    if not name.is_quoted and (wildcard := re.search(r"[*?]", name.masked)):
        raise invalid_query(
            name.start + wildcard.start(),
            "field names cannot contain wildcards; combine complete field names with OR, or search for the value "
            "without a field",
        )


def check_word(token: Token) -> None:
    """Reject a TEXT token that may have been intended as an operator."""
    word = token.source
    if word.upper() in KEYWORDS:
        raise ambiguous(token, f"operators must be uppercase; write {word.upper()}")
    if word in FOREIGN_KEYWORDS:
        raise ambiguous(token, f"{word} is not an operator; write field:(a OR b), field:*abc* or field:[1 TO 5]")
    if re.match(r"-[^\d.]", word):
        raise misplaced_minus(token)


def misplaced_minus(token: Token) -> BadRequest:
    """Build the error for a search term that starts with a minus sign."""
    excluded = excerpt(token.source.lstrip("-")) or "before a condition"
    return ambiguous(token, f"- can only negate a field, quoted text or a group; write NOT {excluded} to exclude it")


def check_text(token: Token) -> None:
    """Validate a TEXT token that is neither a field value nor an address."""
    if token.source.startswith("-"):
        raise misplaced_minus(token)
    if ":" in token.masked:
        problem = "a colon must be between a field name and a value; write field:value without spaces"
        raise ambiguous(token, problem, index=token.masked.index(":"))
    if _REGEX_WILDCARD.fullmatch(token.source):
        problem = f"a dot is not a wildcard; write {excerpt(token.source.replace('.*', '*'))}"
        raise ambiguous(token, problem, index=token.source.index(".*"))
    _check_list(token, prefix="")


def check_value(token: Token, *, prefix: str) -> None:
    """Validate a TEXT token used as a field value. ``prefix`` is the field name with its colon."""
    if token.source in ("null", "NULL"):
        raise ambiguous(token, f"null is not searchable; write NOT {prefix}* to find records without a value")
    if token.source != "*..*" and (match := _DOTTED_RANGE.fullmatch(token.source)):
        problem = f".. is not a range operator; write {prefix}[{excerpt(match[1])} TO {excerpt(match[2])}]"
        raise ambiguous(token, problem, index=match.end(1))
    _check_list(token, prefix=prefix)


def check_quoted_text(token: Token) -> None:
    """Reject an asterisk in a quoted full-text term.

    Its meaning is ambiguous, because Splunk treats it as a wildcard while Lucene treats it as a literal character.
    """
    pieces = token.unquoted.pieces
    if len(pieces) > 1:
        pattern = excerpt(quote_text(pieces))
        literal = excerpt(in_quotes(token.text)) if any(pieces) else r"*\**"
        problem = f"* is not a wildcard inside quotes; write {pattern} for a pattern, or {literal} for a literal *"
        raise invalid_query(token.start + token.masked.index("*"), problem)


def check_words_after_value(field: Token, value: Token, words: Sequence[Token], *, is_negated: bool) -> None:
    """Reject a query such as ``f:*a b*`` or ``NOT f:a b``, where ``b`` was probably meant as part of the value.

    Plain ``f:a b`` is allowed because the mistake is easy to notice: if the user meant ``f:"a b"``, the result is empty
    and includes a hint. With NOT, the same mistake would silently return the wrong records.
    """
    begins_pattern = value.masked.startswith("*") and not value.masked.endswith("*")
    if is_negated or begins_pattern or any("*" in word.masked for word in words):
        whole = Token("TEXT", r"\ ".join(token.source for token in (value, *words)), value.start)
        one_value = excerpt(whole.source if len(whole.pieces) > 1 else in_quotes(whole.text))
        prefix = excerpt(field.source)
        remedy = f"write {prefix}{one_value} for a single value, or ... AND {excerpt(words[0].source)}"
        raise invalid_query(
            words[0].start, f"ambiguous space after an unquoted value; {remedy} to search in the payload"
        )


def check_network(token: Token) -> None:
    """Reject a TEXT token that looks like an IP address range but is not valid CIDR notation."""
    interface = None
    if "/" in token.text:
        with suppress(ValueError):
            interface = ip_interface(token.text)
    if interface is None:
        if _LIKE_A_NETWORK.fullmatch(token.text):
            raise ambiguous(token, "invalid IP network; use CIDR notation, such as 10.0.0.0/8 or 2001:db8::/32")
    elif int(interface.ip) != int(interface.network.network_address):
        raise ambiguous(
            token, f"the CIDR address has host bits set; write {interface.network} to match the whole subnet"
        )
    elif "." in token.text.partition("/")[2]:
        raise ambiguous(token, f"netmasks are not supported; write {interface.network}")


def _check_list(token: Token, *, prefix: str) -> None:
    """Reject comma-separated values."""
    # pySigma does not escape commas, so allow tokens that contain escapes or have the form *text*.
    if "," not in token.source or "\\" in token.source or re.fullmatch(r"\*[^*]+\*", token.source):
        return
    values = token.source.split(",")
    alternatives = excerpt(" OR ".join(values)) if all(values) else "a OR b"
    problem = f"comma-separated lists are not supported; write {prefix}({alternatives})"
    raise ambiguous(token, problem, index=len(values[0]))


def _check_neighbors(previous: Token, token: Token) -> None:
    """Reject a token that follows a value with no space in between."""
    if token.kind in ("RPAR", "RSQB") or (token.kind in KEYWORDS and previous.kind != "TEXT"):
        return
    if previous.is_quoted and token.source.startswith(":"):
        problem = r'field names cannot be quoted; use the full path, as in user.name:"value", with \ before spaces'
    elif "*" in (previous.source, token.source) and (previous.is_quoted or token.is_quoted):
        problem = r"patterns cannot be quoted; write \ before each space, as in *two\ words*"
    elif token.source.startswith(","):
        problem = "comma-separated lists are not supported; write field:(a OR b)"
    elif token.source.startswith(("~", "^")):
        problem = "proximity searches and boosts are not supported; remove the suffix, or combine the words with AND"
    elif token.kind == "LSQB":
        problem = "array indexes are not supported; write a.b:value for a[0].b, or put text containing [ in quotes"
    else:
        problem = (
            r"missing space between conditions; add one, or put the entire text in quotes, using \" for a literal quote"
        )
    raise invalid_query(token.start, problem)


def _check_escapes(token: Token) -> None:
    """Reject a backslash before a letter or digit, as in a Windows path. The backslash would otherwise be ignored."""
    for escape in ESCAPE.finditer(token.source):
        begins_name = token.kind == "FIELD" and escape.start() == 0 and escape[1].isdigit()
        if escape[1].isalnum() and not begins_name:
            raise invalid_query(
                token.start + escape.start(),
                rf'invalid escape {escape[0]}; write each backslash twice and quote the text, as in "C:\\Windows"',
            )


def _check_no_option(token: Token) -> None:
    """Reject a command-line option that was accidentally quoted as part of the query."""
    if token.kind == "TEXT" and re.match(r"--[a-z]", token.source):
        raise ambiguous(
            token, f"a query cannot contain command-line options; pass {excerpt(token.source)} outside the quoted query"
        )


def _check_foreign_comparison(token: Token, query: str) -> None:
    """Reject ``a=b``, ``a!=b`` and ``a>5``, and suggest the equivalent query."""
    if match := _FOREIGN_COMPARISON.match(query, token.start):
        name, operator, value = match.groups()
        translation = _OUR_COMPARISONS.get(operator, "{}:" + operator + "{}").format(name, value)
        whole = Token("TEXT", match[0], token.start)
        raise ambiguous(whole, f"missing colon after the field name; write {excerpt(translation)}", index=len(name))


def _check_characters(token: Token) -> None:
    masked = token.masked
    if masked in KEYWORDS:  # the grammar does not allow an operator here
        raise ambiguous(token, f"unexpected {masked}; write a AND b, a OR b, or NOT field:value")
    if masked[0] in _OTHER_QUOTES:
        problem = f'{masked[0]} is not a valid quote character; use straight double quotes, as in "two words"'
        raise invalid_query(token.start, problem)
    for pattern, problem in _FOREIGN_SYNTAX:
        if match := re.search(pattern, masked):
            raise ambiguous(token, problem, index=match.start())
    if masked.endswith(";") and "\\" not in masked:  # pySigma escapes many characters, but not semicolons
        raise ambiguous(token, "unexpected trailing semicolon; omit it", index=len(masked) - 1)
    for index, char in enumerate(masked):
        if not char.isprintable():
            raise invalid_query(token.start + index, f"invisible character {char}; remove it, or quote the text")
