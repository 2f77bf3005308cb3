//! What Kubernetes adds to the language: costs, policy variables, and the view of objects.

use super::*;

fn eval(activation: &Activation, text: &str) -> Result<bool, EvalError> {
    activation.eval_bool(&Program::parse(text)?)
}

#[test]
fn unset_fields_are_null_where_kubernetes_serializes_them() {
    let rbac = "rbac.authorization.k8s.io/v1";
    for (object, text) in [
        (json!({"apiVersion": rbac, "kind": "ClusterRole"}), "object.rules == null && !has(object.aggregationRule)"),
        (json!({"apiVersion": rbac, "kind": "Role", "rules": [{}]}), "object.rules[0].verbs == null"),
        (json!({"apiVersion": "apps/v1", "kind": "Deployment", "spec": {}}), "object.spec.selector == null"),
        (json!({"apiVersion": "example.com/v1", "kind": "Role", "a": null}), "!has(object.rules) && has(object.a)"),
        (Value::Null, "!has(object.spec) && object.?metadata.name.orValue('') == ''"),
    ] {
        assert_eq!(eval(&Activation::new([("object", &object)]), text), Ok(true), "{text}");
    }
}

#[test]
fn policy_variables_are_evaluated_once_and_on_demand() {
    let variables = [("list", "lists.range(1000)"), ("failing", "1 / 0"), ("cyclic", "variables.cyclic")];
    let mut activation = Activation::new([]);
    activation
        .set_policy_variables(&Arc::new(variables.map(|(name, text)| (name.to_owned(), Program::parse(text))).into()));
    assert_eq!((eval(&activation, "true || variables.list == []"), activation.cost()), (Ok(true), 0));
    assert_eq!((eval(&activation, "variables.list[0] < variables.list[1]"), activation.cost()), (Ok(true), 1018));
    for (text, error) in
        [("variables.?failing.hasValue()", "division by zero"), ("variables.cyclic", "variables are nested")]
    {
        assert!(eval(&activation, text).unwrap_err().to_string().starts_with(error), "{text}");
    }
}

#[test]
fn errors_omit_the_values_of_a_secret() {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "data": {"a": "hunter2"}});
    let variables = [("key", "object.data[object.data.a]"), ("sum", "object.data.a + 1")];
    let mut activation = Activation::new([("object", &secret)]);
    activation
        .set_policy_variables(&Arc::new(variables.map(|(name, text)| (name.to_owned(), Program::parse(text))).into()));
    for (text, class) in [
        ("object.data[object.data.a] == ''", "no such key"),
        ("[1][size(object.data.a)] == 1", "index out of bounds"),
        ("int(object.data.a) == 1", "type conversion error"),
        ("ip(object.data.a).isLoopback()", "evaluation failed"),
        ("variables.key == ''", "no such key"),
        ("variables.sum == ''", "evaluation failed"),
    ] {
        let expected = format!("{class} (details are omitted because the input contains a Secret)");
        assert_eq!(eval(&activation, text).unwrap_err().to_string(), expected, "{text}");
    }
    assert_eq!(eval(&activation, "object.data.a + 1 == ''"), Err(EvalError::NoSuchOverload));
}

#[test]
fn runtime_cost_limit_is_exact() {
    // The range costs 11, the loop 1, and each item 6.
    let run = |count: usize| eval(&Activation::new([]), &format!("lists.range({count}).all(x, x >= 0) || true"));
    assert_eq!(run(166_664), Ok(true));
    assert_eq!(run(166_665), Err(EvalError::CostLimitExceeded));
}

#[test]
fn calls_on_absorbed_errors_are_charged() {
    for (text, cost) in [
        ("cidr('::ffff:1.2.3.4/120').containsCIDR('10.0.0.0/33') && false", 7),
        ("1 / 0 == 1 + 1 && false", 3),
        ("'a'.substring(1 / 0, 1 + 1) == 'a' && false", 2),
    ] {
        let activation = Activation::new([]);
        assert_eq!((eval(&activation, text), activation.cost()), (Ok(false), cost), "{text}");
    }
}

#[test]
fn edge_cases_give_kubernetes_results() {
    for text in [
        "timestamp('9999-12-31T23:59:59Z').getFullYear('01:60') == 10000",
        "string(timestamp('1969-12-31T20:00:00.5-03:30')) == '1969-12-31T20:00:00.5-03:30'",
        "!isURL('http://a#b') && url('/path#part').getEscapedPath() == '/path' && url('//host/p').getHost() == 'host'",
        "url('http://a/(x)%2F y').getEscapedPath() == '/%28x%29/%20y'",
        "!quantity('1000m').isInteger() && quantity('20E').isGreaterThan(quantity('9Ei'))",
        "'%.2f %s'.format([1234567.891, [2.5]]) == '1,234,567.89 [2.500000]'",
        "'%.0f %.0f %.1f'.format([123.0, 1234.0, -123456.0]) == '123 1,234 -123,456.0'",
        r"'\a\b\f\n\r\t\v' == '\x07\x08\x0c\x0a\x0d\x09\x0b' && '\101' == 'A'",
        "quantity('99999999999Ki').isInteger() && !quantity('100000000000Ki').isInteger()",
        "!!true && {1: 2, 1: 3}[1] == 3 && !isSemver('1-rc', true) && int(duration('1ns')) == 1",
        r#""it\'s" == "it's" && {'a-b': 1}.`a-b` == 1 && b'\303\251' == bytes('\u00e9')"#,
    ] {
        assert_eq!(eval(&Activation::new([]), text), Ok(true), "{text}");
    }
}

#[test]
fn rejects_new_expressions_that_stored_ones_may_contain() {
    for text in [
        "[1].existsOne(x, true)",
        "[1].all(x, x, true)",
        "[1].all(if, true)",
        "dyn(true)",
        "[1, dyn(1)].size() == 2",
        "true || int('a') == 1",
        "true || '%d'.format(['a']) == ''",
        "sets.intersects([optional.of(dyn(1))], [optional.none(), optional.of(1)])",
    ] {
        assert!(compile(text, &[], &[Type::BOOL]).is_err(), "{text}");
        assert_eq!(eval(&Activation::new([]), text), Ok(true), "{text}");
    }
}

#[test]
fn estimated_and_runtime_costs() {
    let text = json!({"type": "string", "maxLength": 25});
    let map = json!({"type": "object", "maxProperties": 4, "additionalProperties": text});
    let schema = json!({"type": "object", "properties": {"text": text, "map": map}});
    let object = json!({"metadata": {"name": "a"}, "text": "hello world", "map": {"a": "b"}});
    let scope = [("self", Type::from_schema(&schema, true))];
    for (text, estimate, actual) in [
        ("has(self.text)", 1, 1),
        ("[type].indexOf(map)", 13, 1),
        ("has(self.?map.none)", 2, 1),
        ("has((true ? self : self).text)", 1, 0),
        ("self.?map['a'].orValue('')", 4, 3),
        ("self.text.indexOf('o')", 12, 3),
        ("self.text.substring(1)", 12, 4),
        ("self.map.all(k, v, v != 'a')", 23, 8),
        ("self.?text.optMap(x, 1)", 17, 4),
        ("self.?text.optMap(x, x)", 18, 8),
        ("self.text in ['a', 'b']", 14, 2),
        ("self.metadata.name.matches('a')", 105, 4),
    ] {
        let activation = Activation::new([("self", &object)]);
        activation.eval(&Program::parse_in(text, &scope).unwrap()).unwrap();
        let estimated = estimate_cost(&compile(text, &scope, &[]).unwrap(), &scope, &schema, true);
        assert_eq!((estimated, activation.cost()), (estimate, actual), "{text}");
    }
}
