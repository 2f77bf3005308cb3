"""The differences from a judge that are intended, and why each opens nothing."""

import re
from collections.abc import Callable
from dataclasses import dataclass, replace

from invariant import (
    Outcome,
    Refused,
    Served,
    clean,
    decode,
    difference,
    plain_spelling,
    remove_dots,
)
from spellings import Request
from tables import (
    DEFAULT_BACKEND,
    MIDDLEWARES,
    MISSING_SERVICE,
    USER,
    USER_HEADER,
    Ingress,
    Judge,
    Route,
    Site,
)


@dataclass(frozen=True)
class Case:
    judge: Judge
    site: Site
    request: Request
    ours: Served
    theirs: Outcome
    difference: str
    # Sends another request to the judge.
    ask_judge: Callable[[Request], Outcome]

    @property
    def valid_request(self) -> Request:
        """The same request with a valid target, and the usual spelling of its host and headers."""
        path, fragment, _ = self.request.path.partition("#")
        path = re.sub("(?i)%(?![0-9a-f]{2})", "%25", path).replace("\\", "%5C")
        headers = [(name.replace("_", "-"), value) for name, value in self.request.headers if name != "Connection"]
        return Request("", path, "" if fragment else self.request.query, self.request.host_name, headers)

    @property
    def plain_request(self) -> Request:
        return replace(self.valid_request, path=plain_spelling(self.valid_request.path))

    @property
    def path(self) -> str:
        return decode(self.plain_request.path)

    def routes(self) -> list[tuple[Ingress, Route]]:
        """Returns the routes for the request's host. nginx uses a wildcard only for a host that has none."""
        host = self.request.host_name
        has_server = self.judge == "nginx" and any(it.host == host for it in self.site.ingresses)
        hosts = [host] if has_server else [host, "*." + host.partition(".")[2]]
        return [(it, route) for it in self.site.ingresses if it.host in hosts for route in it.routes]

    def our_route(self) -> tuple[Ingress, Route] | None:
        return next(((it, route) for it, route in self.routes() if route.service == self.ours.service), None)

    def judge_serves(self, request: Request) -> bool:
        """Whether this request gets the client, through the judge, what it got through our ingress."""
        theirs = self.ask_judge(request)
        case = replace(self, request=request, theirs=theirs)
        reasons = OTHER_ROUTES | OTHER_HEADERS
        return not difference(self.ours, theirs) or any(applies(case) for applies in reasons.values())


def has_usual_spelling(case: Case) -> bool:
    valid = case.valid_request
    return any(map(case.judge_serves, [valid, replace(valid, path=remove_dots(valid.path)), case.plain_request]))


def routes_a_rewritten_path(case: Case) -> bool:
    """Ours applies each Ingress's own server-snippet, and routes a snippet's new path before rewrite-target."""
    snippets = "\n".join(value for ingress in case.site.ingresses for value in ingress.annotations.values())
    # The pattern's group ends at a line feed.
    path = case.plain_request.path.partition("%0A")[0]
    return any(
        case.judge_serves(replace(case.plain_request, path=plain_spelling(new + path[len(old) :])))
        for old, new in re.findall(r"rewrite \^(\S+)\(\.\*\) (\S+)\$1", snippets)
        if case.path.startswith(old)
    )


def rewrite_keeps_escapes(case: Case) -> bool:
    """The client sent them as data. A backend that decodes them finds the resource that it does behind the judge."""
    target = re.sub("(?i)%3b|%2f", lambda escape: decode(escape[0]), case.ours.target)
    decoded = replace(case.ours, target=target)
    return decoded != case.ours and has_usual_spelling(replace(case, ours=decoded))


def traefik_has_same_route(case: Case) -> bool:
    theirs = case.ask_judge(case.valid_request)
    return case.judge == "traefik" and isinstance(theirs, Served) and theirs.service == case.ours.service


def keeps_escaped_slash(case: Case) -> bool:
    decoded = replace(case.ours, target=re.sub("(?i)%2f", "/", case.ours.target))
    request = replace(case.request, path=re.sub("(?i)%2f", "/", case.request.path))
    return traefik_has_same_route(case) and has_usual_spelling(replace(case, ours=decoded, request=request))


def falls_back_to_default_backend(case: Case) -> bool:
    is_own_host = any(ingress.has_default_backend for ingress, _ in case.routes())
    has_no_route = isinstance(case.theirs, Refused) or case.theirs.service == DEFAULT_BACKEND
    return case.judge == "nginx" and case.ours.service == DEFAULT_BACKEND and has_no_route and not is_own_host


def prefix_ignores_its_slash(case: Case) -> bool:
    ours = case.our_route()
    paths = [f"{path}/".lower() for path in (case.path, clean(decode(case.ours.path)))]
    return ours is not None and ours[1].path_type != "Exact" and ours[1].path.lower() in paths


def nginx_adds_a_slash(case: Case) -> bool:
    has_route = any(route.path_type == "Exact" and route.path == case.path + "/" for _, route in case.routes())
    return case.judge == "nginx" and has_route and case.theirs == Refused("301")


def traefik_has_another_order(case: Case) -> bool:
    """Whether ours is the route that Kubernetes specifies, while Traefik prefers one whose rule has a longer text."""

    def traefik_matches(route: Route) -> bool:
        return case.path == route.path if route.path_type == "Exact" else case.path.startswith(route.path)

    def we_match(ingress: Ingress, route: Route) -> bool:
        # With Middlewares, a path covers all that it does in Traefik.
        if route.path_type == "Prefix" and MIDDLEWARES not in ingress.annotations:
            return f"{case.path}/".startswith(route.path.rstrip("/") + "/")
        return traefik_matches(route)

    # An explicit priority comes first for both, and so excuses no difference.
    def our_rank(ingress: Ingress, route: Route) -> tuple[int, bool, bool, int]:
        return (ingress.priority, ingress.host == case.site.host, route.path_type == "Exact", len(route.path))

    def traefik_rank(ingress: Ingress, route: Route) -> tuple[int, int]:
        matcher = "Path" if route.path_type == "Exact" else "PathPrefix"
        return (ingress.priority, len(ingress.host + matcher + route.path))

    ours = max((it for it in case.routes() if we_match(*it)), key=lambda it: our_rank(*it), default=None)
    if case.judge != "traefik" or ours != case.our_route():
        return False
    others = [it for it in case.routes() if it != ours and it[1].service != MISSING_SERVICE and traefik_matches(it[1])]
    return any(ours is None or traefik_rank(*other) >= traefik_rank(*ours) for other in others)


def authenticates_in_fixed_order(case: Case) -> bool:
    specs = case.site.middlewares.values()
    has_forward_auth = any("authResponseHeaders" in spec.get("forwardAuth", {}) for spec in specs)
    if not has_forward_auth or not isinstance(case.theirs, Served) or USER not in case.theirs.values(USER_HEADER):
        return False
    theirs = replace(case.theirs, headers=[header for header in case.theirs.headers if header[0] != USER_HEADER])
    return not difference(case.ours, theirs)


type Reasons = dict[str, Callable[[Case], bool]]

# The request goes to a route that its owner wrote for it, but that the judge would not choose.
OTHER_ROUTES: Reasons = {
    "a default backend serves all hosts of its namespace; in nginx, all unknown ones": falls_back_to_default_backend,
    "Kubernetes specifies that the prefix /a/ matches /a, which then meets its restrictions": prefix_ignores_its_slash,
    "Kubernetes specifies that the Exact path /a/ does not match /a, which nginx redirects": nginx_adds_a_slash,
    "Kubernetes specifies whole segments for a Prefix, and prefers exact hosts and paths": traefik_has_another_order,
}
# The judge gives the same client the same for another request. Each is confirmed by sending that request.
OTHER_REQUESTS: Reasons = {
    "the judge serves it in the usual spelling of its path, host and headers": has_usual_spelling,
    "a rewrite keeps %2F and %3B, which the judge turns into delimiters": rewrite_keeps_escapes,
    "a snippet's new path is routed again; the judge serves that path": routes_a_rewritten_path,
    "a Middleware reads %2F as a slash and keeps the escape; Traefik does only one of these": keeps_escaped_slash,
}
OTHER_HEADERS: Reasons = {
    "basicAuth runs before forwardAuth, which therefore decides a header that both set": authenticates_in_fixed_order,
}


def reason(case: Case) -> str | None:
    reasons = OTHER_ROUTES | OTHER_REQUESTS | OTHER_HEADERS
    return next((text for text, applies in reasons.items() if applies(case)), None)
