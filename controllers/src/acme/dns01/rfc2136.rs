//! Changes a zone by dynamic updates (RFC 2136), signed with TSIG (RFC 8945).

use hickory_proto::{
    op::{DnsResponse, Message, OpCode, ResponseCode, UpdateMessage},
    rr::{DNSClass, RData, Record, RecordType, TSigner, rdata::tsig::TsigError},
};

use super::{
    Error, TTL_SECONDS, TxtRecord, ancestors,
    nameserver::{Nameserver, answers, cname_target, fqdn, query, txt},
    parent,
    provider::Zone,
};
use crate::framework::runner;

pub struct Rfc2136 {
    pub primary: Nameserver,
    pub signer: TSigner,
}

impl Rfc2136 {
    pub async fn zone(&self, name: &str) -> Result<Option<Zone>, Error> {
        for candidate in ancestors(name) {
            let response = self.lookup(candidate, RecordType::SOA).await?;
            if !response.authoritative {
                break;
            }
            if answers(&response, candidate).iter().any(|data| matches!(data, RData::SOA(_))) {
                return Ok(Some(Zone { id: candidate.to_owned(), nameservers: self.nameservers(candidate).await? }));
            }
        }
        Ok(None)
    }

    pub async fn cname(&self, name: &str) -> Result<Option<String>, Error> {
        let response = self.lookup(name, RecordType::CNAME).await?;
        let Some(target) = cname_target(&response, name) else { return Ok(None) };
        // An answer does not show whether it comes from a wildcard, but the same wildcard would answer this query.
        let wildcard = format!("*.{}", parent(name).unwrap_or_default());
        let response = self.lookup(&wildcard, RecordType::CNAME).await?;
        Ok((cname_target(&response, &wildcard).as_ref() != Some(&target)).then_some(target))
    }

    pub async fn add(&self, record: &TxtRecord) -> Result<(), Error> {
        self.update(record, DNSClass::IN, TTL_SECONDS).await
    }

    /// The class NONE deletes only the record with this value (RFC 2136, section 2.5.4).
    pub async fn remove(&self, record: &TxtRecord) -> Result<(), Error> {
        self.update(record, DNSClass::NONE, 0).await
    }

    async fn nameservers(&self, zone: &str) -> Result<Vec<Nameserver>, Error> {
        let response = self.lookup(zone, RecordType::NS).await?;
        let nameservers = answers(&response, zone).into_iter().filter_map(|data| match data {
            RData::NS(name) => Nameserver::parse(&name.0.to_ascii()),
            _ => None,
        });
        Ok(nameservers.collect())
    }

    async fn update(&self, record: &TxtRecord, class: DNSClass, ttl: u32) -> Result<(), Error> {
        let mut change = Record::from_rdata(fqdn(&record.name)?, ttl, txt(&record.value));
        change.dns_class = class;
        let mut request = query(&record.zone_id, RecordType::SOA)?;
        request.metadata.op_code = OpCode::Update;
        request.add_update(change);
        match self.exchange(request).await?.response_code {
            ResponseCode::NoError => Ok(()),
            code => Err(self.primary.error(&format!(
                "rejected the update of {} with {code:?}; check that the TSIG key may change its TXT records",
                record.name
            ))),
        }
    }

    /// Queries are signed too, because the key may select the view of a split-horizon server.
    async fn lookup(&self, name: &str, record_type: RecordType) -> Result<DnsResponse, Error> {
        let response = self.exchange(query(name, record_type)?).await?;
        match response.response_code {
            // The last two are for a name outside the server's zones.
            ResponseCode::NoError | ResponseCode::NXDomain | ResponseCode::Refused | ResponseCode::NotAuth => {
                Ok(response)
            }
            code => Err(self.primary.error(&format!("responded to a query for {name} with {code:?}"))),
        }
    }

    async fn exchange(&self, mut request: Message) -> Result<DnsResponse, Error> {
        let verifier = request.finalize(&self.signer, runner::now().as_second().unsigned_abs()).ok().flatten();
        let mut verifier = verifier.ok_or_else(|| self.primary.error("has a TSIG key that cannot sign"))?;
        let response = self.primary.exchange(&request).await?;
        let confirms_update = request.op_code == OpCode::Update && response.response_code == ResponseCode::NoError;
        let cause = match response.signature.as_ref().and_then(|signature| signature.data.error.as_ref()) {
            Some(TsigError::BadKey) => "rejected the TSIG key; check tsigKeyName, tsigAlgorithm and the zone's ACL",
            Some(TsigError::BadTime) => "rejected the time of the TSIG signature; check both machines' clocks",
            Some(_) => "rejected the TSIG signature; check tsigSecret",
            None if confirms_update && verifier.verify(response.as_buffer()).is_err() => {
                "confirmed an update without a valid TSIG signature"
            }
            None => return Ok(response),
        };
        Err(self.primary.error(cause))
    }
}
