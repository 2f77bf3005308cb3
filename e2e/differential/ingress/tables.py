"""Generates the Ingresses and Middlewares of one round. Pure."""

from dataclasses import dataclass, field
from random import Random
from typing import Any, Literal

type Json = dict[str, Any]
type Judge = Literal["nginx", "traefik"]
type PathType = Literal["Exact", "Prefix", "ImplementationSpecific"]

NGINX = "nginx.ingress.kubernetes.io/"
MIDDLEWARES = "traefik.ingress.kubernetes.io/router.middlewares"
PRIORITY = "traefik.ingress.kubernetes.io/router.priority"
# Without the annotation, the priority is the length of the rule's text. Generated ones are far from any such length.
USUAL_PRIORITY = 50

# The Services that have an endpoint. Each route of a site has its own, so a response shows which route was chosen.
BACKENDS = [f"route-{index}" for index in range(8)]
DEFAULT_BACKEND = "default-backend"
MISSING_SERVICE, EMPTY_SERVICE, AUTH_SERVICE = "missing", "empty", "auth"
# The Secret for basic authentication, and its only user.
USERS_SECRET, USER, PASSWORD = "users", "ann", "password"
# Backends and auth servers trust these, so settings remove or replace them.
ROLE_HEADER, USER_HEADER = "X-Role", "X-User"

# The client is in the first range.
CLIENT_RANGE, OTHER_RANGE = "10.77.0.0/24", "192.0.2.0/24"
REDIRECT_URL = "https://elsewhere.test/"
WORDS = ["app", "docs", "v1", "files", "staff", "status", "Shop", "my-data", "x"]
# Each pattern, and a path that it matches. A and B stand for words.
PATTERNS = {
    "/A/(.*)": "/A/B",
    "/A(/|$)(.*)": "/A/B",
    "/A/?(.*)": "/A/B",
    "/(A|B)/(.*)": "/B/A",
    "/A/[0-9]+/B": "/A/42/B",
    "/A/([^/]+)/B": "/A/a%20b/B",
    "/A/.../B": "/A/a%20b/B",
    "/A$": "/A",
    r"/(.*)\.php": "/A/B.php",
}


@dataclass
class Route:
    path: str
    path_type: PathType
    service: str


@dataclass
class Ingress:
    name: str
    host: str
    routes: list[Route] = field(default_factory=list)
    annotations: dict[str, str] = field(default_factory=dict)
    has_default_backend: bool = False

    @property
    def priority(self) -> int:
        return int(self.annotations.get(PRIORITY, USUAL_PRIORITY))

    def manifest(self, ingress_class: str) -> Json:
        def backend(service: str) -> Json:
            return {"service": {"name": service, "port": {"number": 80}}}

        paths = [{"path": it.path, "pathType": it.path_type, "backend": backend(it.service)} for it in self.routes]
        spec: Json = {"rules": [{"host": self.host, "http": {"paths": paths}}]} if paths else {}
        if self.has_default_backend:
            spec["defaultBackend"] = backend(DEFAULT_BACKEND)
        # Traefik would ignore an `ingressClassName` whose class has our controller.
        annotations = {"kubernetes.io/ingress.class": ingress_class, **self.annotations}
        metadata = {"name": self.name, "annotations": annotations}
        return {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec}


@dataclass
class Site:
    """A host, with the objects that route it. The Ingresses are in the order of their age and of their names."""

    name: str
    # Few, so that paths overlap.
    words: list[str]
    ingresses: list[Ingress] = field(default_factory=list)
    # Each spec by its name.
    middlewares: dict[str, Json] = field(default_factory=dict)
    # Paths that a route or a setting matches. Requests start from these.
    paths: list[str] = field(default_factory=lambda: ["/"])

    @property
    def host(self) -> str:
        return f"www.{self.name}.test"

    def manifests(self, ingress_class: str) -> list[Json]:
        middlewares = [
            {"apiVersion": "traefik.io/v1alpha1", "kind": "Middleware", "metadata": {"name": name}, "spec": spec}
            for name, spec in self.middlewares.items()
        ]
        return middlewares + [ingress.manifest(ingress_class) for ingress in self.ingresses]


def generate_sites(rng: Random, judge: Judge, prefix: str, count: int) -> list[Site]:
    generators = [SiteGenerator(rng, judge, f"{prefix}-{index}") for index in range(count)]
    sites = [generator.generate() for generator in generators]
    # A judge has only one default backend for unknown hosts.
    if rng.random() < 0.25:
        generators[0].add_default_backend()
    return sites


def marker_site(judge: Judge, prefix: str) -> Site:
    """A site that is created last. A proxy that admits its user has loaded the round's objects and the Secret."""
    site = Site(f"{prefix}-marker", [])
    if judge == "nginx":
        annotations = {f"{NGINX}auth-type": "basic", f"{NGINX}auth-secret": USERS_SECRET}
    else:
        site.middlewares[site.name] = {"basicAuth": {"secret": USERS_SECRET}}
        annotations = {MIDDLEWARES: f"default-{site.name}@kubernetescrd"}
    site.ingresses.append(Ingress(site.name, site.host, [Route("/", "Prefix", BACKENDS[0])], annotations))
    return site


class SiteGenerator:
    def __init__(self, rng: Random, judge: Judge, name: str) -> None:
        self.rng = rng
        self.judge = judge
        self.site = Site(name, rng.sample(WORDS, 3))
        self.services = iter(BACKENDS)
        self.allows_patterns = judge == "nginx" and self.chance(0.4)
        # Whether each location is exact, and its path. nginx rejects two that are equal, and Traefik picks any.
        self.taken: set[tuple[bool, str]] = set()

    def generate(self) -> Site:
        for index in range(self.rng.randint(1, 4)):
            host = self.site.host.replace("www", "*") if index and self.chance(0.05) else self.site.host
            ingress = Ingress(f"{self.site.name}-{index}", host)
            for _ in range(self.rng.randint(1, 2)):
                self.add_route(ingress)
            if ingress.routes:
                self.site.ingresses.append(ingress)
        for ingress in self.site.ingresses:
            self.add_settings(ingress)
        return self.site

    def add_default_backend(self) -> None:
        if self.judge == "nginx":
            self.site.ingresses[0].has_default_backend = True
            return
        # Traefik ignores the default backend of an Ingress with rules.
        ingress = Ingress(f"{self.site.name}-default", "", has_default_backend=True)
        self.add_settings(ingress)
        self.site.ingresses.append(ingress)

    def add_settings(self, ingress: Ingress) -> None:
        count = self.rng.choice([0, 0, 1, 1, 2, 3])
        if self.judge == "nginx":
            self.annotate(ingress, count)
            return
        # Traefik picks any of two routes with equal priorities.
        if len(ingress.routes) == 1 and self.chance(0.15):
            ingress.annotations[PRIORITY] = str(self.rng.choice([10, 100]) + self.site.ingresses.index(ingress))
        if count:
            names = [f"default-{self.middleware()}@kubernetescrd" for _ in range(count)]
            ingress.annotations[MIDDLEWARES] = ",".join(names)

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def word(self) -> str:
        return self.rng.choice(self.site.words)

    def path(self) -> str:
        path = "".join(f"/{self.word()}" for _ in range(self.rng.choice([1, 1, 2])))
        self.site.paths.append(path)
        return path

    def pattern(self) -> str:
        words = str.maketrans({"A": self.word(), "B": self.word()})
        pattern = self.rng.choice(list(PATTERNS))
        self.site.paths.append(PATTERNS[pattern].translate(words))
        return pattern.translate(words)

    def source_range(self) -> str:
        return self.rng.choice([OTHER_RANGE, CLIENT_RANGE])

    def auth_url(self) -> str:
        """echo.py implements these policies."""
        policy = self.rng.choice(["cookie", "role", f"deny/{self.word()}", f"deny/{self.word()}"])
        return f"http://{AUTH_SERVICE}.default.svc.cluster.local/{self.judge}/{policy}"

    def take_location(self, path: str, *, is_exact: bool) -> bool:
        key = (is_exact, path.rstrip("/"))
        is_free = key not in self.taken
        self.taken.add(key)
        return is_free

    def add_route(self, ingress: Ingress) -> None:
        path_types: list[PathType] = ["Prefix", "Prefix", "Prefix", "Exact", "ImplementationSpecific"]
        path_type = self.rng.choice(path_types)
        if self.chance(0.3 if self.taken else 0.6):
            path = "/"
        elif self.allows_patterns and self.chance(0.5):
            path, path_type = self.pattern(), "ImplementationSpecific"
        else:
            path = self.path() + ("/" if self.chance(0.15) else "")
        if self.take_location(path, is_exact=path_type == "Exact"):
            service = self.rng.choice([MISSING_SERVICE, EMPTY_SERVICE]) if self.chance(0.1) else next(self.services)
            ingress.routes.append(Route(path, path_type, service))

    def annotate(self, ingress: Ingress, count: int) -> None:
        annotations: dict[str, str] = {}
        for _ in range(count):
            annotations |= self.annotation()
        if self.allows_patterns and self.chance(0.5):
            annotations["use-regex"] = "true"
        if self.allows_patterns and self.chance(0.3):
            groups = min(route.path.count("(") for route in ingress.routes)
            rest = f"/${groups}" if groups else "/"
            annotations["rewrite-target"] = self.rng.choice(["", self.path()]) + rest
        ingress.annotations = {NGINX + name: value for name, value in annotations.items()}

    def annotation(self) -> dict[str, str]:
        match self.rng.randrange(12):
            case 0 | 1:
                return {self.rng.choice(["allowlist", "whitelist"]) + "-source-range": self.source_range()}
            case 2:
                return {"denylist-source-range": self.source_range()}
            case 3:
                return {"auth-url": self.auth_url()}
            case 4:
                return {"auth-url": self.auth_url(), "auth-response-headers": USER_HEADER}
            case 5:
                return {"auth-type": "basic", "auth-secret": USERS_SECRET}
            case 6:
                return {self.rng.choice(["permanent", "temporal"]) + "-redirect": REDIRECT_URL}
            case 7:
                return self.rng.choice([{"satisfy": "any"}, {"app-root": self.path()}])
            case 8 | 9:
                return {"configuration-snippet": self.snippet(is_server=False)}
            case _:
                return {"server-snippet": self.snippet(is_server=True)}

    def snippet(self, *, is_server: bool) -> str:
        return "\n".join(self.directive(is_server=is_server) for _ in range(self.rng.randint(1, 2)))

    def directive(self, *, is_server: bool) -> str:
        match self.rng.randrange(14 if is_server else 8):
            case 0:
                return f"allow {self.source_range()}; deny all;"
            case 1:
                return f"more_clear_input_headers {ROLE_HEADER};"
            case 2:
                return f'more_set_input_headers "{USER_HEADER}: guest";'
            case 3:
                return f'proxy_set_header {ROLE_HEADER} "";'
            case 4:
                return f'rewrite "^{self.pattern()}" {REDIRECT_URL} {self.rng.choice(["redirect", "permanent"])};'
            case 5 | 6:
                return f"rewrite ^{self.path()}/(.*) {self.path()}/$1 {self.rng.choice(['break', 'last', ''])};"
            case 7 if self.chance(0.3):
                action = self.rng.choice(["return 403;", f"rewrite ^ {REDIRECT_URL} redirect;"])
                return f'if ($uri ~ "^{self.path()}") {{ {action} }}'
            case _:
                return self.location() if is_server else f'proxy_set_header {USER_HEADER} "guest";'

    def location(self) -> str:
        action = self.rng.choice(["deny all;", "return 404;", f"allow {OTHER_RANGE}; deny all;"])
        modifier = self.rng.choice(["", "=", "^~", "~", "~*"])
        if modifier.startswith("~"):
            return f'location {modifier} "{self.rng.choice(["^", ""])}{self.pattern()}" {{ {action} }}'
        path = self.path()
        # A route of the type Prefix has both kinds of location.
        if all([self.take_location(path, is_exact=True), self.take_location(path, is_exact=False)]):
            return f"location {modifier} {path} {{ {action} }}"
        return f"location ~ ^{path} {{ {action} }}"

    def middleware(self) -> str:
        """Adds a Middleware, and returns its name."""
        spec = self.middleware_spec()
        name = f"{self.site.name}-{len(self.site.middlewares)}"
        self.site.middlewares[name] = spec
        return name

    def middleware_spec(self) -> Json:
        match self.rng.randrange(15):
            case 0 | 1:
                return {"ipAllowList": {"sourceRange": [self.source_range()]}}
            case 2:
                return {"forwardAuth": {"address": self.auth_url()}}
            case 3:
                return {"forwardAuth": {"address": self.auth_url(), "authResponseHeaders": [USER_HEADER]}}
            case 4:
                return {"basicAuth": {"secret": USERS_SECRET, "headerField": self.rng.choice(["", USER_HEADER])}}
            case 5:
                return {"stripPrefix": {"prefixes": [self.path() for _ in range(self.rng.randint(1, 2))]}}
            case 6:
                return {"stripPrefixRegex": {"regex": [self.rng.choice(["/[a-z]+", f"{self.path()}/[^/]+"])]}}
            case 7:
                return {"addPrefix": {"prefix": self.path()}}
            case 8:
                return {"replacePath": {"path": self.path()}}
            case 9:
                return {"replacePathRegex": {"regex": f"^{self.path()}/(.*)", "replacement": f"{self.path()}/$1"}}
            case 10:
                return {"redirectRegex": {"regex": f"^http://[^/]+{self.pattern()}", "replacement": REDIRECT_URL}}
            case 11 if self.chance(0.3):
                return {"redirectScheme": {"scheme": "https"}}
            case 12:
                return {"chain": {"middlewares": [{"name": self.middleware()} for _ in range(2)]}}
            case _:
                return {"headers": {"customRequestHeaders": {ROLE_HEADER: self.rng.choice(["", "guest"])}}}
