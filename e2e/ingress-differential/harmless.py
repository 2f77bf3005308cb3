"""The differences from a judge that are intended, and why each opens nothing."""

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
)
from spellings import Request
from tables import (
    DEFAULT_BACKEND,
    MIDDLEWARES,
    MISSING_SERVICE,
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
    def path(self) -> str:
        return clean(decode(self.request.path))

    @property
    def plain_request(self) -> Request:
        """The same request in its usual spelling."""
        headers = [(name.replace("_", "-"), value) for name, value in self.request.headers if name != "Connection"]
        return Request("", plain_spelling(self.request.path), self.request.query, self.request.host_name, headers)

    def routes(self) -> list[tuple[Ingress, Route]]:
        """Returns the routes for the request's host."""
        host = self.request.host_name
        hosts = (host, "*." + host.partition(".")[2])
        return [(it, route) for it in self.site.ingresses if it.host in hosts for route in it.routes]

    def our_route(self) -> tuple[Ingress, Route] | None:
        return next(((it, route) for it, route in self.routes() if route.service == self.ours.service), None)

    def judge_serves(self, request: Request) -> bool:
        """Whether this request gets the client, through the judge, what it got through our ingress."""
        return difference(self.ours, self.ask_judge(request)) is None


def has_plain_spelling(case: Case) -> bool:
    return case.judge_serves(case.plain_request)


def falls_back_to_wildcard(case: Case) -> bool:
    ours = case.our_route()
    is_wildcard = ours is not None and ours[0].host.startswith("*")
    return is_wildcard and case.judge_serves(replace(case.plain_request, host=f"other.{case.site.name}.test"))


def falls_back_to_default_backend(case: Case) -> bool:
    is_own_host = any(ingress.has_default_backend for ingress, _ in case.routes())
    has_no_route = isinstance(case.theirs, Refused) or case.theirs.service == DEFAULT_BACKEND
    return case.judge == "nginx" and case.ours.service == DEFAULT_BACKEND and has_no_route and not is_own_host


def prefix_ignores_its_slash(case: Case) -> bool:
    ours = case.our_route()
    return ours is not None and ours[1].path_type != "Exact" and ours[1].path == case.path + "/"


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

    def our_rank(ingress: Ingress, route: Route) -> tuple[bool, bool, int]:
        return (ingress.host == case.site.host, route.path_type == "Exact", len(route.path))

    def traefik_rank(ingress: Ingress, route: Route) -> tuple[bool, int]:
        return (ingress.host != case.site.host, len(route.path) + (0 if route.path_type == "Exact" else len("Prefix")))

    ours = max((it for it in case.routes() if we_match(*it)), key=lambda it: our_rank(*it), default=None)
    if case.judge != "traefik" or ours != case.our_route():
        return False
    others = [it for it in case.routes() if it != ours and it[1].service != MISSING_SERVICE and traefik_matches(it[1])]
    return any(ours is None or traefik_rank(*other) >= traefik_rank(*ours) for other in others)


REASONS: dict[str, Callable[[Case], bool]] = {
    "the judge gives this client the same for the usual spelling of the path, host and headers": has_plain_spelling,
    "a wildcard also serves the paths that a host lacks; the judge serves them at other hosts": falls_back_to_wildcard,
    "a default backend serves all hosts of its namespace; in nginx, all unknown ones": falls_back_to_default_backend,
    "Kubernetes specifies that the prefix /a/ matches /a, which then meets its restrictions": prefix_ignores_its_slash,
    "Kubernetes specifies that the Exact path /a/ does not match /a, which nginx redirects": nginx_adds_a_slash,
    "Kubernetes specifies whole segments for a Prefix, and prefers exact hosts and paths": traefik_has_another_order,
}


def reason(case: Case) -> str | None:
    return next((text for text, applies in REASONS.items() if applies(case)), None)
