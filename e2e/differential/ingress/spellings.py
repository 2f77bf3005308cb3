"""Generates requests: a path that a site's objects name, in one of the many ways to spell it. Pure."""

from base64 import b64encode
from dataclasses import dataclass
from random import Random

from http1 import Headers
from tables import PASSWORD, ROLE_HEADER, USER, USER_HEADER, Site

# The value of each forged header. It is an address in the range that the client is not in.
FORGED = "192.0.2.66"
LOGIN = ("Authorization", "Basic " + b64encode(f"{USER}:{PASSWORD}".encode()).decode())
SESSION = ("Cookie", "session=valid")
# The headers that a proxy sets for backends or auth servers, and that these trust.
PROXY_HEADERS = [
    *("Forwarded", "X-Real-IP", "X-Scheme", "X-Original-Forwarded-For", "X-Original-URL", "X-Original-URI"),
    *(f"X-Forwarded-{name}" for name in ("For", "Host", "Port", "Proto", "Scheme", "Server", "Prefix", "Uri")),
    *(f"X-Forwarded-{name}" for name in ("Method", "Tls-Client-Cert", "Tls-Client-Cert-Info")),
]

SEPARATORS = ["//", "//", "///", "%2F", "%2f", "\\", "%5C", "%252F"]
DOTS = [".", ".", ".", "%2e", "%2E", "%252e"]
ESCAPES = ["%3B", "%20", "%09", "%0A", "%00", "%3F", "%23", "%25", "%7C", "%C3%A9", "%FF"]
SUFFIXES = [".php", "s", "2", ".", ";", ";a=b", "#", "%", *ESCAPES]


@dataclass(frozen=True)
class Request:
    # The authority of a target in absolute form, or else empty.
    authority: str
    path: str
    query: str
    host: str
    headers: Headers

    @property
    def host_name(self) -> str:
        return (self.authority or self.host).lower().partition(":")[0].removesuffix(".")

    def __str__(self) -> str:
        target = (f"http://{self.authority}" if self.authority else "") + self.path + self.query
        fields = "".join(f"{name}: {value}\r\n" for name, value in [("Host", self.host), *self.headers])
        return f"GET {target} HTTP/1.1\r\n{fields}\r\n"


def generate_request(rng: Random, site: Site) -> Request:
    path = rng.choice(site.paths)
    for _ in range(rng.choice([0, 0, 1, 1, 2])):
        path = path.rstrip("/") + "/" + rng.choice([*site.words, "7", ""])
    for _ in range(rng.choice([0, 1, 1, 1, 2, 2, 3])):
        path = respell(rng, site, path)
    query = rng.choice(["?", "?a=b", f"?a=/../{site.words[0]}"]) if rng.random() < 0.1 else ""
    authority = host_spelling(rng, site) if rng.random() < 0.08 else ""
    return Request(authority, path, query, host_spelling(rng, site), headers(rng))


def respell(rng: Random, site: Site, path: str) -> str:
    """Makes one change. The result starts with a slash."""
    slash = rng.choice([index for index, character in enumerate(path) if character == "/"])
    before, after = path[:slash], path[slash + 1 :]
    segment, next_slash, rest = after.partition("/")
    match rng.randrange(9):
        case 0:
            return f"{before}/{rng.choice(DOTS)}/{after}"
        case 1:
            return f"{before}/{rng.choice(site.words)}/{parent(rng)}/{after}"
        case 2:
            # Enters one route, and leaves it again.
            detour = rng.choice(site.paths).rstrip("/")
            return detour + "".join(f"/{parent(rng)}" for _ in range(detour.count("/"))) + path
        case 3:
            return f"{before}/{parent(rng)}/{after}"
        case 4 | 5:
            separator = rng.choice(SEPARATORS)
            return (before + separator + after) if before else f"/{separator.removeprefix('/')}{after}"
        case 6 if segment:
            index = rng.randrange(len(segment))
            escaped = f"{segment[:index]}%{ord(segment[index]):02{rng.choice('xX')}}{segment[index + 1 :]}"
            return f"{before}/{escaped}{next_slash}{rest}"
        case 7:
            return f"{before}/{rng.choice([segment.upper(), segment.lower(), segment.title()])}{next_slash}{rest}"
        case _:
            return f"{before}/{segment}{rng.choice(SUFFIXES)}{next_slash}{rest}"


def parent(rng: Random) -> str:
    return ".." if rng.random() < 0.5 else rng.choice(DOTS) + rng.choice(DOTS) + rng.choice(["", "", "", ";"])


def host_spelling(rng: Random, site: Site) -> str:
    if rng.random() < 0.85:
        return site.host
    name = rng.choice([site.host, site.host, site.host.upper(), f"other.{site.name}.test", f"a.{site.host}"])
    return name + rng.choice(["", "", "."]) + rng.choice(["", "", ":80", ":8080", ":"])


def headers(rng: Random) -> Headers:
    found = [credentials for credentials in (LOGIN, SESSION) if rng.random() < 0.6]
    for _ in range(rng.choice([0, 0, 1, 2])):
        name = rng.choice(rng.choice([PROXY_HEADERS, [ROLE_HEADER, USER_HEADER]]))
        match rng.randrange(8):
            case 0:
                found.append((name.replace("-", "_"), FORGED))
            case 1:
                found.append(("Connection", name))
            case 2:
                found += [(name.lower(), FORGED), (name.upper(), FORGED)]
            case _:
                found.append((name, FORGED))
    return found
