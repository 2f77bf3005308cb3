//! The directives that do not decide which requests reach a backend. Pure.

use shared::foreign::matches;

use super::{
    Scope,
    syntax::{self, Item},
};
use crate::{edits::is_proxy_header, nginx_annotations::values::size};

/// Directives that only tune nginx, or that ask for what the proxy does anyway.
pub const TUNING: &str = "access_log|brotli*|charset|chunked_transfer_encoding|client_body_buffer_size|\
    client_body_timeout|client_header_buffer_size|client_header_timeout|error_log|fastcgi_hide_header|grpc_buffer_size|\
    grpc_*_timeout|grpc_socket_keepalive|gzip*|http2_*|keepalive_*|large_client_header_buffers|log_not_found|\
    port_in_redirect|absolute_redirect|proxy_buffer*|proxy_busy_buffers_size|proxy_cache*|proxy_no_cache|\
    proxy_headers_hash_*|proxy_http_version|proxy_max_temp_file_size|proxy_next_upstream*|proxy_pass_header|\
    proxy_socket_keepalive|proxy_temp_file_write_size|proxy_*_timeout|send_timeout|sendfile|server_tokens|tcp_nodelay|\
    tcp_nopush";

/// Directives that are not implemented, and whose absence a user may notice. They change only responses and logs.
pub const UNIMPLEMENTED: &str = "add_trailer|charset_types|etag|expires|if_modified_since|ignore_invalid_headers|\
    limit_rate|limit_rate_after|lingering_*|log_subrequest|opentelemetry*|opentracing*|proxy_cookie_*|\
    proxy_force_ranges|proxy_ignore_client_abort|proxy_ignore_headers|proxy_redirect|proxy_ssl_name|\
    proxy_ssl_server_name|proxy_ssl_session_reuse|reset_timedout_connection|rewrite_log|server_name_in_redirect|\
    ssl_buffer_size|ssl_session_*|ssl_stapling*|sub_filter*";

/// Directives that are implemented in some forms, and harmless in all.
const OTHERS: &str = "add_header|auth_request_set|default_type|grpc_hide_header|more_clear_headers|more_set_headers|\
    proxy_hide_header|proxy_intercept_errors|proxy_pass_request_headers|proxy_request_buffering|underscores_in_headers";

/// What nodes accept as the headers of a request or a response.
pub const MAX_HEADER_KIB: u64 = 64;

/// Whether all directives are known to restrict nothing. The snippet need not be one that nodes can carry out.
pub fn is_harmless(text: &str, scope: Scope) -> bool {
    let Ok(items) = syntax::parse(text) else { return false };
    let mut depth = 0_usize;
    for item in items {
        match item {
            Item::BlockStart(words) if matches("if|location", &words[0]) => depth += 1,
            Item::BlockEnd => depth = depth.saturating_sub(1),
            Item::Directive(words) if is_harmless_directive(&words, depth == 0 && scope == Scope::Host) => {}
            Item::BlockStart(_) | Item::Directive(_) => return false,
        }
    }
    true
}

/// Whether a text has the syntax of a snippet.
pub fn has_directives(text: &str) -> bool {
    syntax::parse(text).is_ok_and(|items| !items.is_empty())
}

/// Whether a directive allows larger headers than [`MAX_HEADER_KIB`].
pub fn exceeds_header_limit(words: &[&str]) -> bool {
    let bytes = match words {
        ["large_client_header_buffers", count, each] => {
            count.parse::<u64>().ok().zip(size(each).ok()).map(|(count, each)| count.saturating_mul(each))
        }
        ["client_header_buffer_size" | "proxy_buffer_size" | "grpc_buffer_size", limit]
        | ["http2_max_field_size" | "http2_max_header_size", limit] => size(limit).ok(),
        _ => None,
    };
    bytes.is_some_and(|bytes| bytes > MAX_HEADER_KIB << 10)
}

fn is_harmless_directive(words: &[String], is_of_server: bool) -> bool {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        // The locations of a controller have their own, and so inherit none.
        ["proxy_set_header" | "grpc_set_header" | "client_max_body_size", ..] if is_of_server => true,
        ["proxy_set_header" | "grpc_set_header", name, _] => is_proxy_header(name),
        ["client_max_body_size", "0"] | ["proxy_pass", "http://upstream_balancer"] => true,
        [name, ..] => [TUNING, UNIMPLEMENTED, OTHERS].iter().any(|names| matches(names, name)),
        [] => false,
    }
}
