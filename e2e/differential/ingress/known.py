"""The differences that are intended. docs/design/ingress.md repeats them."""

# Patterns for the exchange's name and the subject, and the reason.
KNOWN: list[tuple[str, str, str]] = [
    ("response to .*: (103|an unrequested 100)$", "^interim$", "hyper's server cannot send an interim response"),
    (
        "HTTP/2 response to HTTP/1.1: trailers$",
        "client: trailers",
        "hyper sends only the trailers that the backend has announced, to a client that asks for them",
    ),
    ("a name with an underscore$", "spelling", "nginx drops such a header, and Traefik changes its case"),
    ("request to HTTP/2: credentials for a proxy$", "of proxy$", "CGI would turn it into the variable HTTP_PROXY"),
    ("request to .*: no host$", "client: start", "a request without a host reaches the default backend"),
    ("request to HTTP/2: quotes and braces$", "backend: start", "the type for URIs in h2 needs these escapes"),
]
