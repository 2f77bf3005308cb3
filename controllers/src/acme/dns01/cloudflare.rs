//! Changes a zone through Cloudflare's API v4.

use api::json::{int, is_true, items, str_field};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use utils::with_causes;

use super::{Error, TTL_SECONDS, TxtRecord, ancestors, nameserver::Nameserver, normalize, provider::Zone};
use crate::acme::{
    config::public_http_client,
    transport::{REQUEST_TIMEOUT, read_body},
};

pub const API_URL: &str = "https://api.cloudflare.com/client/v4";
/// The error codes for a record with the same name and content.
const RECORD_EXISTS: [i64; 2] = [81057, 81058];

pub struct Cloudflare {
    pub url: String,
    pub token: String,
}

impl Cloudflare {
    pub async fn zone(&self, name: &str) -> Result<Option<Zone>, Error> {
        for candidate in ancestors(name).into_iter().filter(|name| !name.starts_with('_') && name.contains('.')) {
            // Cloudflare keeps the name of an international zone in Unicode.
            let (unicode, _) = idna::domain_to_unicode(candidate);
            let mut spellings = vec![candidate, unicode.as_str()];
            spellings.dedup();
            for spelling in spellings {
                let zones = self.call(Method::GET, "zones", &[("name", spelling), ("status", "active")], None).await?;
                let Some(zone) = items(&zones, "result").iter().find(|zone| has_name(zone, candidate)) else {
                    continue;
                };
                let nameservers =
                    items(zone, "name_servers").iter().filter_map(|name| Nameserver::parse(name.as_str()?));
                return Ok(Some(Zone { id: str_field(zone, "id").to_owned(), nameservers: nameservers.collect() }));
            }
        }
        Ok(None)
    }

    pub async fn cname(&self, zone: &Zone, name: &str) -> Result<Option<String>, Error> {
        let filter = [("type", "CNAME"), ("name.exact", name)];
        let records = self.call(Method::GET, &records_path(&zone.id), &filter, None).await?;
        let record = items(&records, "result").iter().find(|record| has_name(record, name));
        Ok(record.map(|record| normalize(str_field(record, "content"))))
    }

    pub async fn add(&self, record: &TxtRecord) -> Result<(), Error> {
        let body = json!({"type": "TXT", "name": record.name, "content": format!("\"{}\"", record.value),
            "ttl": TTL_SECONDS, "comment": "ACME challenge of minik8s"});
        match self.call(Method::POST, &records_path(&record.zone_id), &[], Some(body)).await {
            Err(Error::Cloudflare { code: Some(code), .. }) if RECORD_EXISTS.contains(&code) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Looks the record up, because the response with its ID may have been lost.
    pub async fn remove(&self, record: &TxtRecord) -> Result<(), Error> {
        let path = records_path(&record.zone_id);
        let filter = [("type", "TXT"), ("name.exact", &*record.name), ("content.contains", &*record.value)];
        let records = self.call(Method::GET, &path, &filter, None).await?;
        for found in items(&records, "result") {
            if has_name(found, &record.name) && str_field(found, "content").trim_matches('"') == record.value {
                self.call(Method::DELETE, &format!("{path}/{}", str_field(found, "id")), &[], None).await?;
            }
        }
        Ok(())
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: Option<Value>,
    ) -> Result<Value, Error> {
        let unreachable = |error: reqwest::Error| {
            let route = http_client::Proxies::from_env().describe_route(&error);
            Error::CloudflareUnreachable(with_causes(&error.without_url()) + &route)
        };
        let http = public_http_client().timeout(REQUEST_TIMEOUT).build().map_err(unreachable)?;
        let is_delete = method == Method::DELETE;
        let mut builder = http.request(method, format!("{}/{path}", self.url)).bearer_auth(&self.token);
        if let Some(body) = body {
            builder = builder.json(&body);
        }
        let mut request = builder.build().map_err(unreachable)?;
        for (name, value) in query {
            request.url_mut().query_pairs_mut().append_pair(name, value);
        }
        let response = http.execute(request).await.map_err(unreachable)?;
        let status = response.status();
        let body = read_body(response.into()).await.unwrap_or_default();
        let envelope: Value = serde_json::from_slice(&body).unwrap_or_default();
        // The response to a deletion need not have the field.
        if status.is_success() && (is_delete || is_true(&envelope, "success")) {
            return Ok(envelope);
        }
        let error = &envelope["errors"][0];
        let cause = error["message"].as_str().unwrap_or("no valid body").replace(&self.token, "REDACTED");
        let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        let advice = if is_denied { "; apiToken needs the permissions Zone:Read and DNS:Edit" } else { "" };
        Err(Error::Cloudflare { code: int(error, "code"), message: format!("{status}: {cause}{advice}") })
    }
}

/// Compares the name of a zone or record with one in ASCII.
fn has_name(object: &Value, name: &str) -> bool {
    idna::domain_to_ascii(str_field(object, "name")).is_ok_and(|ascii| ascii == name)
}

fn records_path(zone_id: &str) -> String {
    format!("zones/{zone_id}/dns_records")
}
