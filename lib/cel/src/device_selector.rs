//! CEL device selectors for Dynamic Resource Allocation. The expressions are untrusted input.

use std::collections::HashMap;

use k8s_openapi::api::resource::v1::{Device, DeviceAttribute};

use super::{Activation, Cel, DEVICE, EvalError, Program, variable_type};
use crate::library::standard;

/// A compiled device selector.
#[derive(Debug)]
pub struct Selector(Program);

impl Selector {
    /// Prepares a stored selector, which may not pass today's checks.
    pub fn compile(text: &str) -> Result<Selector, String> {
        Program::parse_in(text, &[(DEVICE, variable_type(DEVICE))]).map(Selector)
    }
}

/// Evaluates selectors against one device at a time.
#[derive(Default)]
pub struct DeviceEvaluator(Activation);

impl DeviceEvaluator {
    /// Sets the device that selectors are evaluated against.
    pub fn set_device(&mut self, driver: &str, device: &Device) {
        let mut attributes = ByDomain::default();
        for (name, value) in device.attributes.iter().flatten() {
            attributes.add(driver, name, attribute(value));
        }
        let mut capacity = ByDomain::default();
        for (name, amount) in device.capacity.iter().flatten() {
            capacity.add(driver, name, parse_with("quantity", &amount.value.0));
        }
        let is_shared = Cel::Bool(device.allow_multiple_allocations == Some(true));
        let fields = [
            ("driver", Cel::string(driver)),
            ("attributes", attributes.into()),
            ("capacity", capacity.into()),
            ("allowMultipleAllocations", is_shared),
        ];
        self.0.set(DEVICE, Cel::object(fields.map(|(name, value)| (name.to_owned(), value))));
    }

    pub fn is_selected(&self, selector: &Selector) -> Result<bool, EvalError> {
        self.0.eval_bool(&selector.0)
    }

    /// Returns the work done so far: the cost or the steps, whichever is more.
    pub fn cost(&self) -> u64 {
        self.0.cost().max(self.0.spent.steps.get())
    }
}

/// Converts the one field of an attribute that is set.
fn attribute(attribute: &DeviceAttribute) -> Cel {
    let semver = |version: &String| parse_with("semver", version);
    match attribute {
        DeviceAttribute { bool: Some(value), .. } => Cel::Bool(*value),
        DeviceAttribute { int: Some(number), .. } => Cel::Int(*number),
        DeviceAttribute { string: Some(text), .. } => Cel::string(text),
        DeviceAttribute { version: Some(version), .. } => semver(version),
        DeviceAttribute { bools: Some(values), .. } => Cel::list(values.iter().copied().map(Cel::Bool).collect()),
        DeviceAttribute { ints: Some(numbers), .. } => Cel::list(numbers.iter().copied().map(Cel::Int).collect()),
        DeviceAttribute { strings: Some(texts), .. } => Cel::list(texts.iter().map(|text| Cel::string(text)).collect()),
        DeviceAttribute { versions: Some(versions), .. } => Cel::list(versions.iter().map(semver).collect()),
        _ => Cel::Null,
    }
}

/// Parses a string with a CEL function. Returns null if it is invalid.
fn parse_with(function: &str, text: &str) -> Cel {
    standard::call(function, &[Cel::string(text)]).unwrap_or(Cel::Null)
}

/// Values grouped by domain. Unqualified names belong to the driver's domain.
#[derive(Default)]
struct ByDomain(HashMap<String, HashMap<String, Cel>>);

impl ByDomain {
    fn add(&mut self, driver: &str, name: &str, value: Cel) {
        let (domain, name) = name.split_once('/').unwrap_or((driver, name));
        self.0.entry(domain.to_owned()).or_default().insert(name.to_owned(), value);
    }
}

impl From<ByDomain> for Cel {
    fn from(groups: ByDomain) -> Cel {
        // An unknown domain is an empty map.
        Cel::with_fallback(
            groups.0.into_iter().map(|(domain, values)| (domain, Cel::object(values))),
            Some(Cel::object([])),
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn selects_by_attributes_and_capacity() {
        let device = json!({"name": "0", "capacity": {"memory": {"value": "40Gi"}}, "attributes": {
            "model": {"string": "a100"}, "cores": {"int": 108}, "version": {"version": "1.2.3"}, "shared": {"bool": false},
            "other.com/zones": {"strings": ["a", "b"]}}});
        let mut devices = DeviceEvaluator::default();
        devices.set_device("v.com", &from_value(device).unwrap());
        for (text, expected) in [
            ("device.driver == 'v.com' && device.attributes['v.com'].model == 'a100'", Ok(true)),
            ("device.attributes['v.com'].model.startsWith('h')", Ok(false)),
            ("device.capacity['v.com'].memory.compareTo(quantity('20Gi')) >= 0", Ok(true)),
            ("device.capacity['v.com'].memory.isGreaterThan(quantity('40Gi'))", Ok(false)),
            ("device.attributes['v.com'].version.isGreaterThan(semver('1.2.0'))", Ok(true)),
            ("'b' in device.attributes['other.com'].zones", Ok(true)),
            ("device.attributes.exists(of, device.attributes[of].model == 'a100')", Ok(true)),
            ("'model' in device.attributes['nobody.com'] || has(device.attributes['nobody.com'].model)", Ok(false)),
            (
                "device.attributes['nobody.com'].?model.orValue('x') == 'x' && !device.allowMultipleAllocations",
                Ok(true),
            ),
            ("cel.bind(own, device.attributes['v.com'], own.cores > 100 && !own.shared)", Ok(true)),
            // Validation rejects this in a new selector.
            ("device.driver in ['v.com'].flatten()", Ok(true)),
            ("device.attributes['v.com'].nothing == 1", Err(EvalError::NoSuchKey("nothing".into()))),
        ] {
            let selector = Selector::compile(text).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(devices.is_selected(&selector), expected, "{text}");
        }
    }

    #[test]
    fn expensive_selectors_exceed_cost_limit() {
        let devices = || {
            let mut devices = DeviceEvaluator::default();
            devices.set_device("v.com", &Device::default());
            devices
        };
        let list = format!("[{}]", ["1"; 200].join(","));
        let doubled_string = |times: usize, body: &str| {
            let next = |text: String, level: usize| format!("cel.bind(a{}, a{level} + a{level}, {text})", level + 1);
            format!("cel.bind(a0, 'aaaaaaaa', {})", (0..times).rev().fold(body.to_owned(), next))
        };
        let nested_pairs = |times: usize, body: &str| {
            (0..times)
                .rev()
                .fold(body.to_owned(), |text, level| format!("cel.bind(a{}, [a{level}, a{level}], {text})", level + 1))
        };
        for text in [
            format!("{list}.all(a, {list}.all(b, {list}.all(c, a == b)))"),
            doubled_string(30, "a30 == 'a'"),
            format!("cel.bind(a0, [1], {})", nested_pairs(30, "a30 == a30")),
            format!("cel.bind(a0, [1], {})", nested_pairs(30, "'%s'.format(a30) == ''")),
            doubled_string(15, "a15.replace('a', a15) == ''"),
            "lists.range(1000000).size() == 1 || true".to_owned(),
            "lists.range(3000).distinct().size() == 1".to_owned(),
            "lists.range(200).all(x, !'a'.matches(string(x) + '(a{90}){90}'))".to_owned(),
            "lists.range(200).all(x, !'a'.matches(string(x) + '(a{90}){90}b{0}'))".to_owned(),
            r"lists.range(200).all(x, !'a'.matches(string(x) + '\\pL{1000}'))".to_owned(),
            format!("lists.range(1000).all(x, '{0}' == '{0}')", "a".repeat(20_000)),
            doubled_string(15, "lists.range(1000).all(x, a15.size() > x)"),
            doubled_string(15, "lists.range(1000).all(x, !(a15 in {'a': x}))"),
            doubled_string(15, "lists.range(1000).map(x, 'a').join(a15) == ''"),
            doubled_string(15, "lists.range(1000).sortBy(x, a15) == []"),
            doubled_string(17, "a17.split('') == []"),
            doubled_string(15, "cel.bind(u, url('/' + a15), lists.range(1000).all(x, u.getHost() == ''))"),
            "'%.255f'.format(lists.range(50000).map(x, 1.5)) == ''".to_owned(),
            "cel.bind(m, lists.range(2000).transformMap(i, v, v), lists.range(2000).transformMapEntry(i, v, m) == m)"
                .to_owned(),
        ] {
            let selector = Selector::compile(&text).unwrap_or_else(|error| panic!("{text}: {error}"));
            let selected = devices().is_selected(&selector);
            assert_eq!(selected, Err(EvalError::CostLimitExceeded), "{text}");
        }
        let devices = devices();
        let text = format!("{list}.exists(a, a == 1) && 'a,b'.split(',').join('-').replace('a', 'b') == 'b-b'");
        assert_eq!(devices.is_selected(&Selector::compile(&text).unwrap()), Ok(true));
        assert!(devices.cost() < 1000);
    }
}
