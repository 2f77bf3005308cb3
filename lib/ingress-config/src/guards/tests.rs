use k8s_openapi::api::networking::v1::Ingress;

use super::*;
use crate::Annotations;

/// `nginx/` and `traefik/` stand for the full prefixes.
fn metadata(name: &str, value: &str) -> ObjectMeta {
    let name = match name.split_once('/') {
        Some(("nginx", name)) => format!("{NGINX_PREFIX}{name}"),
        Some(("traefik", name)) => format!("{TRAEFIK_PREFIX}{name}"),
        _ => name.to_owned(),
    };
    ObjectMeta { annotations: Some([(name, value.to_owned())].into()), ..ObjectMeta::default() }
}

fn settings(name: &str, value: &str) -> Annotations {
    Annotations::of(&Ingress { metadata: metadata(name, value), ..Ingress::default() })
}

#[test]
fn harmless_annotations_are_reported_and_stop_no_site() {
    let websockets = "location / { proxy_set_header Upgrade $http_upgrade; proxy_set_header Host $host; }";
    for (name, value) in [
        ("nginx/proxy-buffer-size", "16k"),
        ("nginx/enable-global-auth", "false"),
        ("nginx/server-snippets", websockets),
        ("nginx/proxy-body-sizes", "8m"),
        ("nginx/allow-snippet-annotations", "true"),
        ("nginx/proxy-real-ip-cidr", "10.0.0.0/8"),
        ("nginx/invented", "true"),
        ("nginx.org/location-snippets", "add_header A b; proxy_buffering off;"),
        ("nginx.org/websocket-services", "web"),
        ("nginx.org/rewrites", "serviceName=a rewrite=/;serviceName=b rewrite=/"),
        ("ingress.kubernetes.io/rewrite-target", "/$2"),
        ("ingress.kubernetes.io/ssl-redirect", "false"),
        ("ingress.kubernetes.io/https-forwarding-rule", "k8s2-fs"),
        ("ingress.kubernetes.io/custom-request-headers", "X-Forwarded-Proto:https||X-Forwarded-Port:443"),
        ("traefik/service.serverstransport", "a@kubernetescrd"),
        ("traefik.frontend.rule.type", "PathPrefixStrip"),
        ("haproxy.org/timeout-tunnel", "1h"),
        ("haproxy.org/path-rewrite", r"/app/(.*) /\1"),
        ("projectcontour.io/websocket-routes", "/"),
        ("alb.ingress.kubernetes.io/listen-ports", r#"[{"HTTP": 80}, {"HTTPS": 443}]"#),
        ("alb.ingress.kubernetes.io/target-type", "ip"),
        ("appgw.ingress.kubernetes.io/health-probe-path", "/"),
    ] {
        let settings = settings(name, value);
        assert_eq!((settings.is_refused(), settings.guards.ignored.len()), (false, 1), "{name}");
    }
}

#[test]
fn annotations_of_other_programs_are_not_judged() {
    for name in [
        "cert-manager.io/cluster-issuer",
        "external-dns.alpha.kubernetes.io/ingress-hostname-source",
        "meta.helm.sh/release-name",
        "argocd.argoproj.io/tracking-id",
        "field.cattle.io/ingressState",
        "ingress-dashboard/description",
        "checksum/nginx-config",
        "ingress-version",
    ] {
        assert_eq!(settings(name, "a").guards, Guards::default(), "{name}");
    }
}

/// The advice is to ignore the annotation only if minik8s has nothing that enforces it.
#[test]
fn unknown_effect_fails_closed() {
    for (name, value, is_skip_advised) in [
        ("nginx/auth_url", "http://a.b.svc", false),
        ("nginx/whitlist-source-range", "office", false),
        ("nginx/server-snippets", "deny all;", false),
        ("nginx/trusted", "10.0.0.0/8", true),
        ("nginx/basic-auth", "true", true),
        ("nginx/extra-config", "internal;", true),
        ("nginx/global-rate-limit", "10", true),
        ("nginx.ingres.kubernetes.io/auth-url", "http://a.b.svc", false),
        ("nginx.org/location-snippets", "proxy_set_header X-Admin '';", false),
        ("nginx.org/limit-req-rate", "1r/s", true),
        ("nginx.org/listen-ports", "8080", true),
        ("ingress.kubernetes.io/rewrite-target", "/public/$1", false),
        ("haproxy.org/request-redirect", "example.org", false),
        ("haproxy.org/request-set-header", "X-Admin no", true),
        ("haproxy.org/rate-limit-requests", "many", true),
        ("haproxy.org/rate-limit-period", "soon", true),
        ("haproxy.org/route-acl", "cookie(a) -m found", true),
        ("traefik/router.invented", "false", true),
    ] {
        let unenforced = settings(name, value).guards.unenforced;
        let advice = Vec::from_iter(unenforced.iter().map(|guard| guard.to_string().contains(IGNORE_ANNOTATIONS)));
        assert_eq!(advice, [is_skip_advised], "{name}");
    }
}

#[test]
fn limits_and_redirects_of_other_controllers_apply() {
    for (name, value, own_name, own_value) in [
        ("ingress.kubernetes.io/force-ssl-redirect", "true", "nginx/force-ssl-redirect", "true"),
        ("ingress.kubernetes.io/ssl-redirect", "true", "nginx/ssl-redirect", "true"),
        ("alb.ingress.kubernetes.io/ssl-redirect", "443", "nginx/force-ssl-redirect", "true"),
        ("haproxy-ingress.github.io/limit-rps", "2", "nginx/limit-rps", "2"),
        ("nginx.org/client-max-body-size", "8m", "nginx/proxy-body-size", "8m"),
    ] {
        let mut expected = Annotations { copied_bytes: 0, ..settings(own_name, own_value) };
        expected.guards.translated.push(name.to_owned());
        assert_eq!(settings(name, value), expected, "{name}");
    }
}

#[test]
fn only_what_a_controller_reads_closes_a_service() {
    for (name, value, is_closed) in [
        ("nginx/configuration-snippet", "deny all;", false),
        ("traefik/router.entrypoints", "websecure", false),
        ("traefik/service.serversscheme", "h2c", false),
        ("projectcontour.io/upstream-protocol.h2c", "80", false),
        ("konghq.com/protocol", "https", false),
        ("alb.ingress.kubernetes.io/healthcheck-path", "/", false),
        ("cloud.google.com/neg", r#"{"ingress": true}"#, false),
        ("traefik/service.middlewares", "a@file", true),
        ("haproxy-ingress.github.io/limit-rps", "2", true),
        ("konghq.com/invented", "a", true),
    ] {
        let service = Service { metadata: metadata(name, value), ..Service::default() };
        assert_eq!(!service_guards(&service).is_empty(), is_closed, "{name}");
        assert_eq!(has_access_restriction(&service.into()), is_closed, "{name} in the cache");
    }
}
