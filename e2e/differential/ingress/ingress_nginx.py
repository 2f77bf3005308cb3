"""Configures nginx for a round's Ingresses as ingress-nginx would. Pure.

The rules are those of its `nginx.tmpl`, `template.go`, `location.go` and `controller.go`, for the annotations that
tables.py generates. Upstreams stand in for its Lua balancer.
"""

from dataclasses import dataclass, replace

from tables import AUTH_SERVICE, DEFAULT_BACKEND, NGINX, Ingress, PathType, Site

# The upstream for a Service without endpoints, and for ingress-nginx's own default backend. It is always down.
NO_BACKEND = "none"

BACKEND_HEADERS = {
    "Host": "$http_host",
    "Connection": '""',
    "X-Real-IP": "$remote_addr",
    "X-Forwarded-For": "$remote_addr",
    "X-Forwarded-Host": "$http_host",
    "X-Forwarded-Port": "$server_port",
    "X-Forwarded-Proto": "$scheme",
    "X-Forwarded-Scheme": "$scheme",
    "X-Scheme": "$scheme",
    "X-Original-Forwarded-For": "$http_x_forwarded_for",
}
AUTH_HEADERS = {
    "Connection": '""',
    "X-Original-URL": "$scheme://$http_host$request_uri",
    "X-Original-Method": "$request_method",
    "X-Real-IP": "$remote_addr",
    "X-Forwarded-For": "$remote_addr",
}


@dataclass
class Location:
    path: str
    path_type: PathType
    upstream: str
    ingress: Ingress

    def annotation(self, name: str) -> str:
        return self.ingress.annotations.get(NGINX + name, "")

    @property
    def is_rewritten(self) -> bool:
        return self.annotation("rewrite-target") not in ("", self.path)

    @property
    def is_pattern(self) -> bool:
        return self.is_rewritten or self.annotation("use-regex") == "true"


def configuration(sites: list[Site], endpoints: dict[str, str]) -> str:
    """Returns the upstreams and servers. `endpoints` has the address and port of each Service that has one."""
    lines = [f"upstream {name} {{ server {endpoint}; keepalive 16; }}" for name, endpoint in endpoints.items()]
    lines.append(f"upstream {NO_BACKEND} {{ server 127.0.0.1 down; }}")
    hosts: dict[str, list[Ingress]] = {}
    for ingress in (ingress for site in sites for ingress in site.ingresses):
        hosts.setdefault(ingress.host, []).append(ingress)
    # A default backend also serves unknown hosts, there without its Ingress's annotations.
    has_default = any(ingress.has_default_backend for site in sites for ingress in site.ingresses)
    catch_all = Location("/", "Prefix", DEFAULT_BACKEND if has_default else NO_BACKEND, Ingress("", ""))
    lines += ["server {", "listen 80 default_server;", *location_block("/", catch_all, 0), "}"]
    for host, ingresses in hosts.items():
        lines += server_block(host, ingresses, endpoints)
    return "\n".join(lines) + "\n"


def server_block(host: str, ingresses: list[Ingress], endpoints: dict[str, str]) -> list[str]:
    name = rf'"~^[\w-]+{host[1:].replace(".", r"\.")}$"' if host.startswith("*") else host
    snippets = [it.annotations[key] for it in ingresses if (key := f"{NGINX}server-snippet") in it.annotations]
    lines = ["server {", "listen 80;", f"server_name {name};", *snippets[:1]]
    found = locations(ingresses, endpoints)
    has_patterns = any(location.is_pattern for location in found)
    for number, location in enumerate(found):
        if has_patterns:
            match = f'~* "^{location.path}"'
        else:
            match = f'{"= " if location.path_type == "Exact" else ""}"{location.path}"'
        lines += location_block(match, location, number)
    return [*lines, "}"]


def locations(ingresses: list[Ingress], endpoints: dict[str, str]) -> list[Location]:
    """Returns a host's locations, in the order in which nginx tries patterns."""
    found = [
        Location(route.path, route.path_type, route.service if route.service in endpoints else NO_BACKEND, ingress)
        for ingress in ingresses
        for route in ingress.routes
    ]
    if not any(it.path == "/" and it.path_type != "Exact" for it in found):
        oldest = ingresses[0]
        found.append(Location("/", "Prefix", DEFAULT_BACKEND if oldest.has_default_backend else NO_BACKEND, oldest))
    found.sort(key=lambda it: (len(it.path), it.path), reverse=True)
    exact_paths = {it.path for it in found if it.path_type == "Exact"}
    # A Prefix matches whole segments: it becomes a location for the paths below it, and one for itself.
    split = []
    for location in found:
        if location.path_type != "Prefix" or location.path == "/" or location.is_pattern:
            split.append(location)
            continue
        split.append(replace(location, path=location.path.rstrip("/") + "/"))
        if location.path not in exact_paths:
            split.append(replace(location, path_type="Exact"))
    return split


def location_block(match: str, location: Location, number: int) -> list[str]:
    outside, inside = [], []
    if root := location.annotation("app-root"):
        outside.append(f"if ($uri = /) {{ return 302 {root}; }}")
    if denied := location.annotation("denylist-source-range"):
        inside.append(f"deny {denied};")
    if allowed := location.annotation("allowlist-source-range") or location.annotation("whitelist-source-range"):
        inside.append(f"allow {allowed}; deny all;")
    if url := location.annotation("auth-url"):
        target = f"http://{AUTH_SERVICE}/{url.split('/', 3)[3]}"
        outside.append(f"location = /_auth-{number} {{ internal; {set_headers(AUTH_HEADERS)} proxy_pass {target}; }}")
        inside.append(f"auth_request /_auth-{number};")
        if name := location.annotation("auth-response-headers"):
            inside.append(f"auth_request_set $from_auth $upstream_http_{name.lower().replace('-', '_')};")
            inside.append(set_headers({name: "$from_auth"}))
    if secret := location.annotation("auth-secret"):
        inside.append(f'auth_basic "login"; auth_basic_user_file {secret}; proxy_set_header Authorization "";')
    inside += [set_headers(BACKEND_HEADERS), location.annotation("configuration-snippet")]
    if satisfy := location.annotation("satisfy"):
        inside.append(f"satisfy {satisfy};")
    if url := location.annotation("temporal-redirect") or location.annotation("permanent-redirect"):
        inside.append(f"return 302 {url};")
    if location.is_rewritten:
        inside.append(f'rewrite "(?i){location.path}" {location.annotation("rewrite-target")} break;')
    return [*outside, f"location {match} {{", *inside, f"proxy_pass http://{location.upstream};", "}"]


def set_headers(headers: dict[str, str]) -> str:
    return " ".join(f"proxy_set_header {name} {value};" for name, value in headers.items())
