"""Finds the secrets in a setting, by its name or by the syntax of its value.

A mistake in one direction publishes a password, and in the other it only hides a value. So a doubtful case is a secret.
"""

from __future__ import annotations

import functools
import os
import re
from collections.abc import Iterator

# The patterns for names apply to snake case, to which `rootPassword` and `ROOT-PASSWORD` are converted.
PASSWORD_NAME = re.compile(r"(password|passwd|pass_?(phrase|code)|secret|requirepass|masterauth|pwd|(^|_)pw)s?_?\d*$")
# These may also name a mode or a count, as `auth=trust` and `pass=2` do.
DOUBTFUL_NAME = re.compile(
    r"(password|passwd|secret|(^|_)pass)_"
    r"|((?<!by)(?<!com)(?<!multi)pass|token|(^|_)auth|authorization|credentials?|creds|cookie|jwt"
    r"|(secret|api|access|account|private|encryption|master|license|auth|signing|shared|admin)_?key)_?\d*$"
)
HARMLESS_NAME = re.compile(
    r"_(file|path|dir|env|name|encryption|algorithm|method|mode|type|policy|engine|backend|ttl|timeout|lifetime)$"
    r"|(fencing|continuation|page|initial|cluster)_?token$|^(no|skip|disable)_|(^|_)pass_through"
)
# Under such a name, only a value that looks generated is a secret: stores also have keys and fencing tokens.
KEY_NAME = re.compile(r"(token|(^|_)key)_?\d*$")
TOKEN_VALUE = re.compile(r"(?!0x)[\w+/=.:-]{12,}")
CHANGE_OF_CLASS = re.compile(r"\d(?=[A-Za-z])|[A-Za-z](?=\d)|[a-z](?=[A-Z])")
MIN_CHANGES_OF_CLASS = 4  # Names such as `createdAtUTC` and `k8s-server.pem` have fewer.
SECRET_ENDING = re.compile(r"(pass(word|wd|phrase)?|pwd|secret|token|key)s?_?\d*$")
ASSIGNED_PASSWORD = re.compile(r"\bpassword=([^\s;&]+)", re.IGNORECASE)
SWITCH_VALUE = re.compile(r"|true|false|on|off|yes|no|none|0|1|enabled|disabled|required|optional", re.IGNORECASE)
MODE_VALUE = re.compile(
    r"[\d.]{1,3}|[\d.]{1,5}(ms|[smhd])|trust|peer|md5|scram[\w-]*|password|plain|basic|digest|simple|jwt|token|sasl|m?tls|cert"
    r"|ldap|kerberos|iam|anonymous|auto|default|static|random|native|internal|external|ident|gssapi|oauth2?|oidc|x509"
    r"|bearer|[bs]crypt|argon2(id)?|pbkdf2|sha-?\d+|monotonic|counter|stale|revision|sequence|timestamp|uuid",
    re.IGNORECASE,
)
WEAK_SECRET = re.compile(r".{,5}|[A-Za-z]{,11}|\d{,11}")  # also occurs by chance, such as `postgres` or `1234`
LOGIN_NAME = re.compile(r"(^|_)(user(_?name|_?info)?|login|account)$")
LOGIN_VALUE = re.compile(r"(?!\d+:)[\w.@-]*:(?!//)(.+)")  # user:password, but not uid:gid
USER_AND_GROUP = re.compile(r"([\w-]+):(\1|0|\d000|nogroup|nobody|root|staff|users|wheel|daemon)")
URL_SECRETS = (
    # A URL. Users often leave `@` and `/` in a password unescaped, but `host:80/a@b` has none.
    re.compile(r"://[^\s:/\[]*:(?!\d+[/,?])((?:(?!://|[?&]\w+=)\S)+)@"),
    # A password may begin like a port and a path. Then what precedes it is no host's address, and what follows is one.
    re.compile(r"://(?!localhost:)[\w-]*:(\d+[/,?](?:(?!://|(?<=[?&])\w+=)\S){6,})@[\w\[]"),
    re.compile(r"\b(?:rediss?|valkeys?|nats|nats-route|tls)://([^\s:/,]+)@"),  # There, a lone name is the secret.
    re.compile(r"\b(?:http|ws)s?://((?=[^@]*\d)[^\s:/,?@]{10,})@"),  # It may be a token here too.
)
UNNAMED_SECRETS = (
    *URL_SECRETS,
    re.compile(r"^[^\s:/]*:(?!(?:\w+:)*//|\d+[,;/])(\S+)@(?!sha\d+:)[\w/\[]"),  # user:password@host
    re.compile(r"(?:\bBearer|(?i:authorization\W+(?:basic|bearer|token))|^Basic) +([^\s\"',]+)"),
)
# `-pSECRET` and `-a SECRET` of database clients, and `-u user:SECRET`. Other programs use these letters otherwise.
SHORT_OPTION = re.compile(r"""(?<!\S)-(?P<letter>[pau])(?P<gap>\ *)(?:'([^']*)'|"([^"]*)"|([^\s=-]\S*))""")
# Ports, addresses, host names, paths, URLs, placeholders, assignments, quantities, and names of algorithms.
ORDINARY_ARGUMENT = re.compile(
    r"\d{1,5}|[\d.]+[.:,-][\d.:,-]+(/\w+)?|\[?[\da-f]*:[\da-f]*:[\da-f:.]*(\]:\d+)?|([\w.-]*:\d+,?)+"
    r"|localhost|[a-z\d_-]+(\.[a-z\d-]+)*\.[a-z]+|[.~]*/.*|\w+://.*|\$?\{.*|[a-z._-]+=.+"
    r"|\d+([kKmMgG][bB]?|m?s)|(sha|crc|aes|x86_|amd|arm|aarch)\d{1,3}"
)
PLAIN_WORDS = re.compile(
    r"[a-z]+([._-]?[A-Z][a-z]{2,}|[._-][a-z]+)*(\d|-\d\d?)?(=.*)?"
)  # such as the rest of `-peer-port`, or `-a always`
PASSWORD_CLIENT = re.compile(r"(mysql\w*|mariadb|mongosh|(redis|valkey)[_-]cli)[ _]|(?<!\S)-u(\s|root|admin)")
# A part of a DSN, query, command line or configuration. The value is in a lookahead, as it may hold further parts.
NAMED_PART = re.compile(
    r"""(?:(?P<query>[?&])|(?P<list>;\ *)|(?P<option>(?<!\S)--?)|(?<![\w.-]))(?P<name>\w[\w.-]*)
    (?:\ *=(?:\ +(?!\w+=))?|["']\ *:\ *(?=["'])|:\ +|(?(option)|(?:(?<=requirepass)|(?<=masterauth)))\ +(?!-))
    (?='(?P<single>(?:\\.|[^'\\])*)'|"(?P<double>(?:\\.|[^"\\])*)"
    |(?P<bare>(?(query)[^&\s]*|(?(list)(?:\{[^}]*\}|[^;]*)|(?:(?![;,&][\w.]+=)\S)*))))""",
    re.VERBOSE,
)


def find_secrets(name: str, value: str) -> list[tuple[int, int]]:
    """Returns the start and end of each secret in `value`, in order and without overlaps."""
    if _is_secret(name, value):
        return [(0, len(value))]
    candidates = [match.span(1) for pattern in UNNAMED_SECRETS for match in pattern.finditer(value)]
    candidates += _find_login_password(name, value, 0, len(value))
    candidates += _find_in_short_options(name, value)
    for match in NAMED_PART.finditer(value):
        group = next(group for group in ("single", "double", "bare") if match[group] is not None)
        if _is_secret(match["name"], match[group]):
            candidates.append(match.span(group))
        elif not USER_AND_GROUP.fullmatch(match[group]):
            candidates += _find_login_password(match["name"], value, *match.span(group))
    spans: list[tuple[int, int]] = []
    for start, end in sorted(candidates):
        if spans and start < spans[-1][1]:
            spans[-1] = (spans[-1][0], max(end, spans[-1][1]))
        else:
            spans.append((start, end))
    return spans


@functools.cache
def find_inherited_secrets(name: str, value: str) -> frozenset[str]:
    """Returns those of an environment variable. Nobody has declared it a setting, so a doubtful one is no secret."""
    found = [match[1] for pattern in (*URL_SECRETS, ASSIGNED_PASSWORD) for match in pattern.finditer(value)]
    is_named = SECRET_ENDING.search(convert_to_snake_case(name)) or _looks_generated(value)
    is_path = value.startswith("~/") or (value.startswith("/") and os.path.lexists("/" + value.split("/")[1]))
    if is_named and _is_secret(name, value) and not is_path:
        found.append(value)
    return frozenset(each for each in found if not WEAK_SECRET.fullmatch(each) and not each.replace(".", "").isdigit())


def hide_login(address: str) -> str:
    """Returns an address to print."""
    for start, end in reversed(find_secrets("", address)):
        address = f"{address[:start]}***{address[end:]}"
    return address


def convert_to_snake_case(name: str) -> str:
    return re.sub(r"(?<=[a-z])(?=[A-Z])|[^A-Za-z0-9]+", "_", name.strip()).lower()


def _find_login_password(name: str, text: str, start: int, end: int) -> Iterator[tuple[int, int]]:
    if LOGIN_NAME.search(convert_to_snake_case(name)) and (login := LOGIN_VALUE.fullmatch(text, start, end)):
        yield login.span(1)


def _find_in_short_options(name: str, value: str) -> Iterator[tuple[int, int]]:
    is_client = PASSWORD_CLIENT.search(f"{name} {value}")
    for match in SHORT_OPTION.finditer(value):
        start, end = match.span(match.lastindex or 0)
        argument = value[start:end]
        if any(harmless.fullmatch(argument) for harmless in (ORDINARY_ARGUMENT, SWITCH_VALUE, USER_AND_GROUP)):
            continue
        if match["letter"] == "u":
            yield from _find_login_password("user", value, start, end)
        elif (match["gap"] or match["letter"] == "p") and (is_client or not PLAIN_WORDS.fullmatch(argument)):
            yield start, end


def _looks_generated(value: str) -> bool:
    return bool(TOKEN_VALUE.fullmatch(value)) and len(CHANGE_OF_CLASS.findall(value)) >= MIN_CHANGES_OF_CLASS


def _is_secret(name: str, value: str) -> bool:
    name = convert_to_snake_case(name)
    if KEY_NAME.search(name) and _looks_generated(value):
        return True
    if HARMLESS_NAME.search(name) or SWITCH_VALUE.fullmatch(value):
        return False
    if PASSWORD_NAME.search(name):
        return True
    return bool(DOUBTFUL_NAME.search(name)) and not MODE_VALUE.fullmatch(value)
