use serde_json::{Value, json};

use super::*;

mod kubernetes;

#[test]
fn type_checks_admission_expressions() {
    let mut env = AdmissionEnv::request();
    env.add("containers", &Type::Any);
    env.add("count", &Type::plain("int"));
    let mutation_env = env.with_mutation_types();
    let (condition, message, variable): (&[_], &[_], &[_]) = (&[Type::BOOL], &[Type::STRING], &[]);
    let mutation: &[_] = &[Type::plain("Object"), Type::Concrete("list", vec![Type::plain("JSONPatch")])];
    for (expected, expression, error_count) in [
        (condition, "object.spec.replicas <= 5", 0),
        (condition, "!has(object.metadata.labels) || object.metadata.labels.exists(key, key == 'a')", 0),
        (condition, "variables.containers.all(c, !has(c.image) || c.image.startsWith('example.com/'))", 0),
        (condition, "object.metadata.?labels['a'].orValue('') == 'b'", 0),
        (condition, "authorizer.group('').resource('pods').namespace('a').check('get').allowed()", 0),
        (condition, "request.userInfo.username == 'a' && !('b' in request.userInfo.groups)", 0),
        (condition, "cel.bind(a, object.spec, has(a.b))", 1),
        (condition, "Object{spec: Object.spec{}} == object", 1),
        (condition, "[JSONPatch{op: 'remove', path: '/a'}] == object.a", 1),
        (condition, "jsonpatch.escapeKey('a') == 'a'", 1),
        (condition, "url(object.spec.url).getHost() == 'a' && quantity('1Gi').isGreaterThan(quantity('1Mi'))", 0),
        (condition, "object.spec.transformList(i, v, i == w, v) == []", 1),
        (condition, "object.spec.all(k, v, k != 'a' || v == 1) && object.?a.optMap(a, a == 1).orValue(true)", 0),
        (condition, "object.?a.optMap(a, a == b).orValue(true)", 1),
        (condition, "variables.container == []", 1),
        (condition, "variables.count == 'a' || variables.?count.orValue(1) == 1", 1),
        (condition, "variables.count + 1 == 2 && has(variables.count) && variables != null", 0),
        (condition, "variables.size() == 2", 1),
        (condition, "params == null", 1),
        (condition, "a", 1),
        (condition, "nofunc(object)", 1),
        (condition, "quantity('1').sign() == 1", 1),
        (condition, "object.spec.nofunc(1)", 1),
        (condition, "'a' + 1 == object.spec.a", 1),
        (condition, "object.spec.a.startsWith(1)", 1),
        (condition, "object.spec.a.matches('[')", 1),
        (condition, "object.spec.a.matches('^[a-z]+$') && sets.contains([1], [2])", 0),
        (condition, "10.0.0.1", 1),
        (condition, "1", 1),
        (condition, "A b", 1),
        (message, "'size: ' + string(object.spec.replicas)", 0),
        (message, "object.spec.replicas > 5 ? 'large' : null", 1),
        (variable, "1", 0),
        (variable, "a.b/c", 1),
        (mutation, "Object{spec: Object.spec{initContainers: [Object.spec.initContainers{name: 'a'}]}}", 0),
        (mutation, "[JSONPatch{op: 'add', path: '/metadata/' + jsonpatch.escapeKey('a/b'), value: 'b'}]", 0),
        (mutation, "[JSONPatch{op: 1, path: '/metadata'}]", 1),
        (mutation, "Object.spec{replicas: 1}", 1),
        (mutation, "true", 1),
    ] {
        let mut errors = Errors::new();
        let env = if expected == mutation { &mutation_env } else { &env };
        env.check(&mut errors, &Path::root("x"), expression, expected);
        assert_eq!(errors.causes.len(), error_count, "{expression}: {:?}", errors.causes);
    }
    for (expression, error_count) in [
        ("device.driver == 'a.example.com' && device.attributes['a.example.com'].model == 'b'", 0),
        ("device.capacity['a.example.com'].memory.compareTo(quantity('1Gi')) >= 0", 0),
        ("cel.bind(a, device.driver, a == 'b')", 0),
        ("cel.bind(a, device.driver, a == b)", 1),
        ("cel.bind(device, device.driver, device == 'b')", 0),
        ("object.spec", 1),
        ("", 1),
    ] {
        let mut errors = Errors::new();
        validate_device_selector(&mut errors, &Path::root("x"), &expression.into());
        assert_eq!(errors.causes.len(), error_count, "{expression}: {:?}", errors.causes);
    }
}

/// A variable that nests its predecessor must not grow without bound.
#[test]
fn variable_type_depth_is_bounded() {
    let (mut env, mut errors) = (AdmissionEnv::request(), Errors::new());
    env.add("v0", &Type::plain("int"));
    for level in 0..100 {
        let text = format!("[variables.v{level}]");
        let found = env.check(&mut errors, &Path::root("x"), &text, &[]);
        env.add(&format!("v{}", level + 1), &found);
    }
    let found = env.check(&mut errors, &Path::root("x"), "variables.v100", &[]);
    assert_eq!((found.to_string().as_str(), errors.causes.len()), ("list(list(list(list(list(dyn)))))", 0));
}

#[test]
fn evaluates_against_activation() {
    let object = json!({"metadata": {"labels": {"a-b": "c"}}, "spec": {"replicas": 3}});
    let mut activation = Activation::new([("object", &object), ("oldObject", &Value::Null)]);
    let program = |text: &str| Program::parse(text).unwrap();
    activation.set_policy_variables(&Arc::new([("few".to_owned(), Program::parse("object.spec.replicas < 5"))].into()));
    for (text, expected) in [
        ("object.spec.replicas <= 5", Ok(true)),
        ("object.metadata.labels['a-b'] == 'd'", Ok(false)),
        ("oldObject == null && variables.few", Ok(true)),
        ("object.spec.?missing.orValue(7) == 7", Ok(true)),
        ("object.spec.missing == 7", Err(())),
        ("object.?missing.field.orValue(7) == 7", Ok(true)),
        ("has(object.spec.replicas) && !has(object.spec.missing)", Ok(true)),
        ("oldObject.spec != object.spec", Err(())),
        ("object.spec.replicas.field == false", Err(())),
        ("type(object.spec.replicas) == int && type(object.metadata) == map && type(1.5) == double", Ok(true)),
        ("type(oldObject) == null_type && type(dyn('a')) != type(true) && bool('true')", Ok(true)),
        ("'é'.size() == 1 && size(b'abc') == 3 && size([1, 2]) == 2 && object.size() == 2", Ok(true)),
        (r"'${a}'.matches(r'^\${\w}$') && !'é'.matches(r'\w')", Ok(true)),
        ("string(true) + string(duration('90s')) + string(5) == 'true90s5'", Ok(true)),
        ("string(timestamp('2020-01-01T00:00:00Z')) == '2020-01-01T00:00:00Z'", Ok(true)),
        ("object.spec.?replicas.optMap(n, n + 1).orValue(0) == 4", Ok(true)),
        ("object.spec.?missing.optMap(n, n + 1).hasValue()", Ok(false)),
        ("object.?spec.optFlatMap(s, s.?replicas).orValue(0) == 3", Ok(true)),
        ("object.?spec.optFlatMap(s, s.?missing).hasValue()", Ok(false)),
        ("object.?missing.optFlatMap(m, m.?replicas).hasValue()", Ok(false)),
        ("['a', 'b'].all(i, v, i < 2 && v < 'c') && object.spec.exists(k, v, k == 'replicas' && v == 3)", Ok(true)),
        ("[1, 2].transformList(i, v, i + v) == [1, 3] && [1, 1].existsOne(i, v, i == v)", Ok(true)),
        ("timestamp('2020-02-03T04:05:06Z').getHours('America/New_York') == 23", Ok(true)),
        ("timestamp('2020-02-03T04:05:06Z').getMinutes('-05:30') == 35", Ok(true)),
        ("timestamp('2020-02-03T01:00:00+02:00').getDate() == 2 && duration('2h').getMinutes() == 120", Ok(true)),
        ("timestamp('2020-02-03T04:05:06Z').getDate('Nowhere') == 3", Err(())),
        ("[{'a': 1}, {'b': 2}].exists(x, x.b == 2) && ![{'a': 1}, {'b': 2}].all(x, x.b == 3)", Ok(true)),
        ("[{'a': 1}, {'b': 2}].exists(x, x.b == 3)", Err(())),
        ("[{'a': 1}, {'b': 2}].all(x, x.b == 2)", Err(())),
        ("{'a': 1}.exists(k, k == 'a') && [].all(x, x == 1) && ![].exists(x, x == 1)", Ok(true)),
        ("[[1, 2], [3]].all(l, l.exists(x, x in [1, 3] && l.size() > 0))", Ok(true)),
        ("{'a': 1, 'b': 2}.transformList(k, v, v > 1, k) == ['b']", Ok(true)),
        ("[3, 4].transformList(i, v, i > 0, v) == [4]", Ok(true)),
        ("{'a': 1, 'b': 2}.transformMap(k, v, v + 1) == {'a': 2, 'b': 3}", Ok(true)),
        ("['x', 'y'].transformMap(i, v, v != 'x', v + 'z') == {1: 'yz'}", Ok(true)),
        ("{'a': 'x', 'b': 'y'}.transformMapEntry(k, v, k < 'b', {v: k}) == {'x': 'a'}", Ok(true)),
        ("['x', 'x'].transformMapEntry(i, v, {v: i}) == {}", Err(())),
        ("object.spec.replicas", Err(())),
        ("cel.bind(few, object.spec.replicas, few < 5 && cel.bind(a, few + 1, a == 4))", Ok(true)),
        ("Object{a: Object.a{b: 1}, ?c: object.?d} == {'a': {'b': 1}}", Ok(true)),
        ("Object{a: [{'b': Object.a{c: Object.a.c{}}}]} == {'a': [{'b': {'c': {}}}]}", Ok(true)),
        ("Object{a: [{'b': Object.b{}}]} != {}", Err(())),
        ("JSONPatch{value: Object.b{}} == {'value': {}}", Ok(true)),
    ] {
        assert_eq!(activation.eval_bool(&program(text)).map_err(drop), expected, "{text}");
    }
    assert_eq!(activation.eval_string(&program("'has ' + string(object.spec.replicas)")).as_deref(), Ok("has 3"));
    let patch = "[JSONPatch{op: 'add', path: '/a/' + jsonpatch.escapeKey('b/c'), value: [1, 2.5, true, null]}]";
    let expected = json!([{"op": "add", "path": "/a/b~1c", "value": [1, 2.5, true, null]}]);
    assert_eq!(activation.eval_json(&program(patch)), Ok(expected));
    assert!(activation.eval_json(&program("[duration('1s')]")).is_err());
    assert!(Program::parse("a b").is_err());
}

/// The examples from the CEL documentation, plus edge cases.
#[test]
fn documented_examples_hold() {
    let examples = [
        // Operators and conversions.
        "7 / 2 == 3 && -7 % 3 == -1 && 2.5 * 2.0 == 5.0 && 3u - 1u == 2u && -(1) == 0 - 1",
        "1 < 1.5 && 2u > 1 && 'a' < 'b' && b'a' < b'b' && false < true && 'a' + 'b' == 'ab' && b'a' + b'b' == b'ab'",
        "[1, 2] + [3] == [1, 2, 3] && 2 in [1, 2] && 'a' in {'a': 1} && !('b' in {'a': 1}) && {1: 'a'}[1] == 'a'",
        "int('-5') == -5 && int(2.9) == 2 && int(3u) == 3 && uint('4') == 4u && double('1.5') == 1.5",
        "double(2) == 2.0 && 9007199254740993 <= 9007199254740992.0 && !(dyn(null) in {1: 2})",
        "string(1e6) == '1e+06' && string(0.00001) == '1e-05' && string(-4.5e-3) == '-0.0045'",
        "string(1.5) == '1.5' && string(2u) == '2' && string(b'abc') == 'abc' && bytes('abc') == b'abc' && bool('t')",
        "type(1u) == uint && type([]) == list && type(type(1)) == type && type(optional.none()) == optional_type",
        "type(timestamp(0)) == google.protobuf.Timestamp && type(duration('1s')) == google.protobuf.Duration",
        // Times.
        "int(timestamp('1970-01-01T00:01:00Z')) == 60 && timestamp(60) == timestamp('1970-01-01T00:01:00Z')",
        "timestamp(60) - timestamp(0) == duration('1m') && timestamp(0) + duration('1h') == timestamp(3600)",
        "duration('1h') + timestamp(0) - duration('30m') == timestamp(1800)",
        "duration('1m') - duration('1s') < duration('1m')",
        "string(duration('1h1.5s')) == '3601.5s' && string(duration('-90s')) == '-90s'",
        "duration('1h') + duration('1h') > duration('90m')",
        "timestamp('2024-12-31T01:02:03.004Z').getDayOfYear() == 365 && timestamp(0).getDayOfWeek() == 4",
        "timestamp('2024-12-31T01:02:03.004Z').getMilliseconds() == 4",
        "timestamp(0).getMonth() + timestamp(0).getDayOfMonth() == 0",
        // Optional values.
        "{'a': 1}[?'a'] == optional.of(1) && {'a': 1}[?'b'] == optional.none() && [1][?0].value() == 1",
        "![1][?1].hasValue()",
        "{?'a': optional.of(1), ?'b': optional.none()} == {'a': 1} && [?optional.of(1), ?optional.none()] == [1]",
        "optional.none().or(optional.of(1)).value() == 1 && optional.of(1).or(optional.none()).orValue(2) == 1",
        "!optional.ofNonZeroValue('').hasValue() && !optional.ofNonZeroValue([]).hasValue()",
        "optional.ofNonZeroValue(1).hasValue()",
        "optional.of(2).optMap(i, i * 2).value() == 4 && cel.bind(o, optional.of(2), o.orValue(1) == 2)",
        "[optional.of(1), optional.none()].unwrapOpt() == [1] && [1, 2].first().value() == 1 && ![].last().hasValue()",
        "optional.of({'a': {'b': 1}}).a.b == optional.of(1) && has({'a': {'b': 1}}.?a.b)",
        // Two-variable comprehensions.
        "{'i': 0, 'j': 1, 'k': 2}.existsOne(i, v, i == 'l' || v == 1)",
        "![1, 2, 1, 3, 1, 4].exists_one(i, v, i == 1 || v == 1)",
        "{'h': ['hello', 'hi'], 'j': ['joke', 'jog']}.all(k, vals, vals.all(v, v.startsWith(k)))",
        "[1, 2, 3].transformMap(i, v, i % 2 == 0, i * v + v) == {0: 1, 2: 9}",
        // Strings.
        "'hello'.charAt(4) == 'o' && 'hello'.charAt(5) == '' && 'héllo'.charAt(1) == 'é'",
        "'hello mellow'.indexOf('') == 0 && 'hello mellow'.indexOf('jello') == -1",
        "'hello mellow'.indexOf('ello', 2) == 7",
        "'hello mellow'.indexOf('', 2) == 2 && 'hello mellow'.indexOf('ello', 20) == -1 && 'ééa'.indexOf('a') == 2",
        "'hello mellow'.lastIndexOf('') == 12 && 'hello mellow'.lastIndexOf('ello') == 7",
        "'hello mellow'.lastIndexOf('ello', 6) == 1",
        "['hello', 'mellow'].join() == 'hellomellow' && ['a', 'b'].join('/') == 'a/b' && [].join('/') == ''",
        "'TacoCÆt'.lowerAscii() == 'tacocÆt' && 'TacoCæt'.upperAscii() == 'TACOCæT'",
        "' \\ttrim\\n '.trim() == 'trim'",
        "'hello hello'.replace('he', 'we') == 'wello wello' && 'hello hello'.replace('he', 'we', 1) == 'wello hello'",
        "'hello hello'.replace('he', 'we', 0) == 'hello hello'",
        "'hello hello'.replace('he', 'we', -1) == 'wello wello'",
        "'a b c'.split(' ') == ['a', 'b', 'c'] && 'a b c'.split(' ', 2) == ['a', 'b c'] && 'a b'.split(' ', 0) == []",
        "'a b c'.split(' ', -1).size() == 3 && 'abc'.split('') == ['a', 'b', 'c']",
        "'abc'.split('', 2) == ['a', 'bc']",
        "'tacocat'.substring(4) == 'cat' && 'tacocat'.substring(0, 4) == 'taco'",
        r#"strings.quote('a "b" \\') == '"a \\"b\\" \\\\"'"#,
        "'%s is %d, %.2f of %x%%'.format(['a', 5, 1.005, 255]) == 'a is 5, 1.00 of ff%'",
        r#"'%s %s %b %e'.format([[dyn(1), 'a'], {'b': true}, 5, 1500.0]) == '[1, "a"] {"b":true} 101 1.500000×10⁰³'"#,
        "'%f %e %s'.format([double('Infinity'), double('NaN'), double('-Infinity')]) == '∞    NaN -Inf'",
        "'abc 123'.find('[0-9]+') == '123' && 'abc'.find('[0-9]+') == ''",
        "'123 abc 456'.findAll('[0-9]+', 1) == ['123']",
        "'1, 2, 3, 4'.findAll('[0-9]+').map(x, int(x)).sum() < 100",
        // Lists, sets and numbers.
        "[1, 2].isSorted() && ![2, 1].isSorted() && [1, 3].max() == 3 && ['b', 'a'].min() == 'a' && [].sum() == 0",
        "[duration('1m'), duration('1s')].sum() == duration('61s') && [1, 2, 1].indexOf(1) == 0",
        "[1, 2, 1].lastIndexOf(1) == 2",
        "[3, 2, 1].sort() == [1, 2, 3] && [{'n': 2}, {'n': 1}].sortBy(e, e.n).map(e, e.n) == [1, 2]",
        "lists.range(3) == [0, 1, 2]",
        "[1, 2, 2].distinct() == [1, 2] && [[1], [2, 3]].flatten() == [1, 2, 3] && [1, 2, 3].slice(1, 3) == [2, 3]",
        "sets.contains([1, 2, 3], [2, 3]) && sets.equivalent([1], [1, 1]) && !sets.intersects([1], [])",
        "[1, 2].reverse() == [2, 1]",
        // Kubernetes libraries.
        "quantity('500000G').isInteger() && quantity('50k').asInteger() == 50000 && !quantity('50m').isInteger()",
        "quantity('50k').add(20).sub(quantity('100k')).sub(-50000) == quantity('20')",
        "quantity('200M').compareTo(quantity('0.2G')) == 0",
        "quantity('150Mi').isGreaterThan(quantity('100Mi')) && isQuantity('1.5Gi')",
        "!isQuantity('1x') && sign(quantity('-1m')) == -1 && sign(quantity('0')) == 0 && sign(quantity('5k')) == 1",
        "semver('1.2.3').major() == 1 && semver('1.2.3').compareTo(semver('2.0.0')) < 0 && isSemver('v1.0', true)",
        "!isSemver('v1.0')",
        "semver('1.0.0-alpha.1').isLessThan(semver('1.0.0-alpha.beta'))",
        "semver('1.0.0').isGreaterThan(semver('1.0.0-rc.1'))",
        "semver('v01.1', true) == semver('1.1.0') && semver('1.0.0+a') == semver('1.0.0')",
        "isIP('127.0.0.1') && !isIP('::ffff:1.2.3.4') && !isIP('fe80::1%eth0') && !isIP('01.2.3.4')",
        "ip('::1').family() == 6",
        "ip.isCanonical('2001:db8::abcd') && !ip.isCanonical('2001:DB8::ABCD') && ip('::1').isLoopback()",
        "ip('192.168.0.1').isGlobalUnicast() && ip('169.254.1.1').isLinkLocalUnicast()",
        "ip('224.0.0.5').isLinkLocalMulticast()",
        "cidr('192.168.0.0/24').containsIP('192.168.0.1') && !cidr('192.168.0.0/24').containsIP(ip('192.168.1.1'))",
        "cidr('192.168.0.0/16').containsCIDR('192.168.10.0/24') && cidr('::1/128').prefixLength() == 128",
        "!isCIDR('192.168.0.0/33')",
        "string(cidr('192.168.0.1/24').masked()) == '192.168.0.0/24'",
        "string(cidr('192.168.0.1/24').ip()) == '192.168.0.1'",
        "url('https://example.com:80/').getHost() == 'example.com:80'",
        "url('https://[::1]:80/').getHostname() == '::1'",
        "url('https://example.com/path with spaces/').getEscapedPath() == '/path%20with%20spaces/' && !isURL('../a')",
        "url('https://example.com').getEscapedPath() == '' && url('http://a:80/').getPort() == '80'",
        "url('/p?k=a&k=b+c').getQuery() == {'k': ['a', 'b c']}",
        "isURL('/absolute-path') && !isURL('https://a:b:c/') && !isURL('a b')",
        "url('https://example.com/').getScheme() == 'https'",
        "!format.dns1123Label().validate('my-label').hasValue()",
        "format.dns1123Label().validate('A').value().size() == 1",
        "format.dns1123Label().validate('a').orValue([]).join('-') == ''",
        "!format.dns1123LabelPrefix().validate('a-').hasValue()",
        "format.named('uuid').hasValue() && !format.named('nothing').hasValue()",
        "format.date().validate('2020-13-01').hasValue()",
        "jsonpatch.escapeKey('a~b/c') == 'a~0b~1c'",
    ];
    let scope = [(BIND_NAMESPACE, Type::Any), ("jsonpatch", Type::Any)];
    let result = |text: &&str| {
        Activation::new([]).eval_bool(&compile(text, &scope, &[Type::BOOL]).and_then(|_| Program::parse(text))?)
    };
    let failures: Vec<_> =
        examples.iter().map(|text| (text, result(text))).filter(|(_, result)| *result != Ok(true)).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn evaluation_errors_match_cel_go() {
    let activation = Activation::new([("object", &json!({"n": 1, "list": [1], "text": "a"}))]);
    for (text, expected) in [
        ("object.m == 1", "no such key: m"),
        ("object.n.m == 1", "no such key: m"),
        ("object.n / 0 == 1", "division by zero"),
        ("object.n % 0 == 1", "modulus by zero"),
        ("object.n + 9223372036854775807 == 1", "integer overflow"),
        ("object.list[1] == 1", "index out of bounds: 1"),
        ("object.text + 1 == 'a1'", "no such overload"),
        ("object.text.charAt(-1) == ''", "index out of range: -1"),
        ("object.text.substring(1, 0) == ''", "invalid substring range. start: 1, end: 0"),
        ("int(object.text) == 1", "type conversion error: a is not a valid int"),
        ("timestamp('9999-12-01T00:00:00Z') + duration('2000h') == timestamp(0)", "timestamp overflow"),
        ("optional.none().value()", "optional.none() dereference"),
        ("[1, object.text].sort() == []", "list elements must be comparable"),
        ("[[1], [2]].sum() == []", "no such overload"),
        ("[1, 1].transformMapEntry(i, v, {v: i}) == {}", "insert failed: key 1 already exists"),
        ("object[[1]] == 1", "unsupported key type"),
        ("quantity('50m').asInteger() == 1", "cannot convert value to integer"),
    ] {
        assert_eq!(activation.eval_bool(&Program::parse(text).unwrap()).unwrap_err().to_string(), expected, "{text}");
    }
}

#[test]
fn repeated_nesting_hits_limits() {
    let mut activation = Activation::new([]);
    let eval = |activation: &Activation, text: &str| activation.eval(&Program::parse(text).unwrap());
    for (text, expected) in
        [("[last, last]", "operation cancelled: actual cost limit exceeded"), ("[last]", "value is nested too deeply")]
    {
        activation.set("last", Cel::Int(1));
        let grow = |_: usize| eval(&activation, text).map(|next| activation.set("last", next)).err();
        assert_eq!((0..1000).find_map(grow).map(|error| error.to_string()).as_deref(), Some(expected), "{text}");
        activation.reset_cost();
    }
}

#[test]
fn deep_expressions_fit_on_the_stack_or_are_rejected() {
    let nested = |open: &str, close: &str, depth: usize| format!("{}a{}", open.repeat(depth), close.repeat(depth));
    let scope = [("a", Type::Any)];
    for (open, close, max_depth) in [
        ("", "+a", 599),
        ("", ".a", 599),
        ("", "[0]", 599),
        ("", ".map(a, a)", 599),
        ("", ".map(a, [[[[[[[[[a]]]]]]]]])", 59),
        ("", ".or(a)", 599),
        ("[", "]", 99),
        ("a || a && a == a + a * dyn(", ")", 99),
        ("[a].map(a, ", ")", 99),
    ] {
        let text = nested(open, close, max_depth);
        assert!(estimate_cost(&compile(&text, &scope, &[]).unwrap(), &scope, &Value::Null, false) > 0);
        let activation = Activation::new([("a", &json!([1]))]);
        let _ = activation.eval(&Program::parse(&text).unwrap());
        assert!(activation.cost() > 0);
        assert!(Program::parse(&nested(open, close, max_depth + 1)).unwrap_err().contains("nested too deeply"));
    }
    assert!(compile(&["a.b == 1"; 700].join(" && "), &scope, &[]).is_ok());
    // Binding `{a: a}` 30 times over must not double the size of the inferred type each time.
    let twice = |text: String, level: usize| format!("cel.bind(a{}, {{a{level}: a{level}}}, {text})", level + 1);
    let twice = (0..30).rev().fold("true".to_owned(), twice);
    assert!(program(&format!("cel.bind(a0, [1], {twice})"), DEVICE, &[Type::BOOL]).is_ok());
}

#[test]
fn type_checking_is_bounded() {
    let tree = (0..10).fold("1".to_owned(), |tree, _| format!("{{{tree}: {tree}}}"));
    let error = Type::infer(&syntax::parse(&format!("!{tree}")).unwrap(), &[]).unwrap_err();
    assert!((1..50).contains(&error.matches("map(").count()), "{error}");
    let long = "true || ".repeat(MAX_EXPRESSION_CHARS / 8) + "true";
    assert!(program(&long, DEVICE, &[]).unwrap_err().contains("expression is longer than"));
}

#[test]
fn reports_type_errors() {
    let text = json!({"type": "string"});
    let schema = json!({"type": "object", "properties": {
        "n": {"type": "integer"}, "d": {"type": "number"}, "s": text, "b": {"type": "boolean"},
        "t": {"type": "string", "format": "date-time"}, "either": {"x-kubernetes-int-or-string": true},
        "list": {"type": "array", "items": {"type": "object", "properties": {"name": text}}},
        "texts": {"type": "array", "items": text}, "map": {"type": "object", "additionalProperties": {"type": "integer"}},
    }});
    let no_overload = |call: &str| format!("found no matching overload for {call}");
    for (rule, expected) in [
        (
            "self.n > 1 && self.n < 1.5 && self.either == 'a' && self.either == 1 && self.t > timestamp(0)",
            String::new(),
        ),
        ("self.list.map(x, x.name) == self.texts && self.map.all(k, v, k.startsWith('a') && v > 1)", String::new()),
        (
            "self.list.exists(x, x.name == 'a') && self.?s.orValue('') == '' && self.texts.sortBy(x, x).size() > 0",
            String::new(),
        ),
        ("self.m == 1", "undefined field 'm'".to_owned()),
        ("self.list.exists(x, x.nam == 'a')", "undefined field 'nam'".to_owned()),
        ("self.?m.hasValue()", "undefined field 'm'".to_owned()),
        ("self.n.m == 1", "type 'int' does not support field selection".to_owned()),
        ("size(selfs) == 1", "undeclared reference to 'selfs' (in container '')".to_owned()),
        ("self.s.nofunc()", "undeclared reference to 'nofunc' (in container '')".to_owned()),
        ("math.nofunc(1) == 1", "undeclared reference to 'math' (in container '')".to_owned()),
        ("self.n == 'a'", no_overload("'_==_' applied to '(int, string)'")),
        ("self.n == self.d", no_overload("'_==_' applied to '(int, double)'")),
        ("self.s == null", no_overload("'_==_' applied to '(string, null)'")),
        ("self.n + 'a' == 'a'", no_overload("'_+_' applied to '(int, string)'")),
        ("self.s.startsWith(1)", no_overload("'startsWith' applied to 'string.(int)'")),
        ("self.texts == [1]", no_overload("'_==_' applied to '(list(string), list(int))'")),
        ("self.texts.map(x, size(x)).join() == ''", no_overload("'join' applied to 'list(int).()'")),
        ("self.b ? self.n : self.s", no_overload("'_?_:_' applied to '(bool, int, string)'")),
        ("self.texts.all(x, x)", "expected type 'bool' but found 'string'".to_owned()),
        ("[1, 'a'].size() == 2", "expected type 'int' but found 'string'".to_owned()),
        (
            "self.n.all(x, x > 1)",
            "expression of type 'int' cannot be range of a comprehension (must be list, map, or dynamic)".to_owned(),
        ),
        ("self.t > timestamp('a')", "invalid timestamp argument".to_owned()),
        ("self.s.matches('[')", "invalid matches argument".to_owned()),
        ("self.s", "must evaluate to bool, not string".to_owned()),
    ] {
        let found = compile(rule, &[("self", Type::from_schema(&schema, false))], &[Type::BOOL]).map(drop);
        let error = found.err().unwrap_or_default();
        assert!(error.contains(&expected) && error.is_empty() == expected.is_empty(), "{rule}: {error}");
    }
}
