//! Overload signatures for the CEL type checker: the standard library, cel-go extensions and Kubernetes libraries up to
//! v1.37.
//! <https://kubernetes.io/docs/reference/using-api/cel/#cel-options-language-features-and-libraries>

use std::{collections::HashMap, sync::LazyLock};

use cel::common::ast::{CallExpr, Expr};

use super::checker::Type;

/// Each line has a name and its overloads: `(int) string` is a function of an int, `int.() string` a method on one. `A`
/// and `B` are any type, `C` is comparable, `N` and `M` are numeric, `S` has a size.
const SIGNATURES: &str = "
!_ (bool) bool
-_ (int) int | (double) double
_&&_ (bool, bool) bool
_||_ (bool, bool) bool
_?_:_ (bool, A, A) A
_==_ (A, A) bool
_!=_ (A, A) bool
_<_ (C, C) bool | (N, M) bool
_<=_ (C, C) bool | (N, M) bool
_>_ (C, C) bool | (N, M) bool
_>=_ (C, C) bool | (N, M) bool
_+_ (N, N) N | (string, string) string | (bytes, bytes) bytes | (list(A), list(A)) list(A)
_+_ (duration, duration) duration | (timestamp, duration) timestamp | (duration, timestamp) timestamp
_-_ (N, N) N | (duration, duration) duration | (timestamp, duration) timestamp | (timestamp, timestamp) duration
_*_ (N, N) N
_/_ (N, N) N
_%_ (int, int) int | (uint, uint) uint
@in (A, list(A)) bool | (A, map(A, B)) bool
_[_] (list(A), int) A | (map(A, B), A) B | (optional_type(list(A)), int) optional_type(A)
_[_] (optional_type(map(A, B)), A) optional_type(B)
_[?_] (list(A), int) optional_type(A) | (map(A, B), A) optional_type(B)
_[?_] (optional_type(list(A)), int) optional_type(A) | (optional_type(map(A, B)), A) optional_type(B)

type (A) type
dyn (A) dyn
size (S) int | S.() int
bool (bool) bool | (string) bool
int (N) int | (string) int | (timestamp) int
uint (N) uint | (string) uint
double (N) double | (string) double
string (N) string | (string) string | (bool) string | (bytes) string | (timestamp) string | (duration) string
string (net.IP) string | (net.CIDR) string
bytes (bytes) bytes | (string) bytes
timestamp (timestamp) timestamp | (string) timestamp | (int) timestamp
duration (duration) duration | (string) duration | (int) duration
getFullYear timestamp.() int | timestamp.(string) int
getMonth timestamp.() int | timestamp.(string) int
getDate timestamp.() int | timestamp.(string) int
getDayOfMonth timestamp.() int | timestamp.(string) int
getDayOfWeek timestamp.() int | timestamp.(string) int
getDayOfYear timestamp.() int | timestamp.(string) int
getHours timestamp.() int | timestamp.(string) int | duration.() int
getMinutes timestamp.() int | timestamp.(string) int | duration.() int
getSeconds timestamp.() int | timestamp.(string) int | duration.() int
getMilliseconds timestamp.() int | timestamp.(string) int | duration.() int

optional.of (A) optional_type(A)
optional.ofNonZeroValue (A) optional_type(A)
optional.none () optional_type(A)
optional.unwrap (list(optional_type(A))) list(A)
unwrapOpt list(optional_type(A)).() list(A)
hasValue optional_type(A).() bool
value optional_type(A).() A
or optional_type(A).(optional_type(A)) optional_type(A)
orValue optional_type(A).(A) A

contains string.(string) bool
startsWith string.(string) bool
endsWith string.(string) bool
matches string.(string) bool | (string, string) bool
find string.(string) string
findAll string.(string) list(string) | string.(string, int) list(string)
charAt string.(int) string
indexOf string.(string) int | string.(string, int) int | list(A).(A) int
lastIndexOf string.(string) int | string.(string, int) int | list(A).(A) int
lowerAscii string.() string
upperAscii string.() string
trim string.() string
replace string.(string, string) string | string.(string, string, int) string
split string.(string) list(string) | string.(string, int) list(string)
substring string.(int) string | string.(int, int) string
join list(string).() string | list(string).(string) string
format string.(list(dyn)) string
reverse list(A).() list(A)
strings.quote (string) string

isSorted list(C).() bool
sum list(N).() N | list(duration).() duration
min list(C).() C
max list(C).() C
sort list(C).() list(C)
first list(A).() optional_type(A)
last list(A).() optional_type(A)
slice list(A).(int, int) list(A)
distinct list(A).() list(A)
flatten list(A).() list(dyn) | list(A).(int) list(dyn)
lists.range (int) list(int)
sets.contains (list(A), list(A)) bool
sets.equivalent (list(A), list(A)) bool
sets.intersects (list(A), list(A)) bool

url (string) kubernetes.URL
isURL (string) bool
getScheme kubernetes.URL.() string
getHost kubernetes.URL.() string
getHostname kubernetes.URL.() string
getPort kubernetes.URL.() string
getEscapedPath kubernetes.URL.() string
getQuery kubernetes.URL.() map(string, list(string))
ip (string) net.IP | net.CIDR.() net.IP
isIP (string) bool
ip.isCanonical (string) bool
family net.IP.() int
isUnspecified net.IP.() bool
isLoopback net.IP.() bool
isLinkLocalMulticast net.IP.() bool
isLinkLocalUnicast net.IP.() bool
isGlobalUnicast net.IP.() bool
cidr (string) net.CIDR
isCIDR (string) bool
containsIP net.CIDR.(net.IP) bool | net.CIDR.(string) bool
containsCIDR net.CIDR.(net.CIDR) bool | net.CIDR.(string) bool
masked net.CIDR.() net.CIDR
prefixLength net.CIDR.() int
quantity (string) kubernetes.Quantity
isQuantity (string) bool
isInteger kubernetes.Quantity.() bool
asInteger kubernetes.Quantity.() int
sign (kubernetes.Quantity) int
asApproximateFloat kubernetes.Quantity.() double
add kubernetes.Quantity.(kubernetes.Quantity) kubernetes.Quantity | kubernetes.Quantity.(int) kubernetes.Quantity
sub kubernetes.Quantity.(kubernetes.Quantity) kubernetes.Quantity | kubernetes.Quantity.(int) kubernetes.Quantity
isLessThan kubernetes.Quantity.(kubernetes.Quantity) bool | kubernetes.Semver.(kubernetes.Semver) bool
isGreaterThan kubernetes.Quantity.(kubernetes.Quantity) bool | kubernetes.Semver.(kubernetes.Semver) bool
compareTo kubernetes.Quantity.(kubernetes.Quantity) int | kubernetes.Semver.(kubernetes.Semver) int
semver (string) kubernetes.Semver | (string, bool) kubernetes.Semver
isSemver (string) bool | (string, bool) bool
major kubernetes.Semver.() int
minor kubernetes.Semver.() int
patch kubernetes.Semver.() int
format.named (string) optional_type(kubernetes.NamedFormat)
format.dns1123Label () kubernetes.NamedFormat
format.dns1123Subdomain () kubernetes.NamedFormat
format.dns1035Label () kubernetes.NamedFormat
format.qualifiedName () kubernetes.NamedFormat
format.dns1123LabelPrefix () kubernetes.NamedFormat
format.dns1123SubdomainPrefix () kubernetes.NamedFormat
format.dns1035LabelPrefix () kubernetes.NamedFormat
format.labelValue () kubernetes.NamedFormat
format.uri () kubernetes.NamedFormat
format.uuid () kubernetes.NamedFormat
format.byte () kubernetes.NamedFormat
format.date () kubernetes.NamedFormat
format.datetime () kubernetes.NamedFormat
validate kubernetes.NamedFormat.(string) optional_type(list(string))
jsonpatch.escapeKey (string) string

path authorizer.(string) authorizer.path
group authorizer.(string) authorizer.group
serviceAccount authorizer.(string, string) authorizer
resource authorizer.group.(string) authorizer.resource
subresource authorizer.resource.(string) authorizer.resource
namespace authorizer.resource.(string) authorizer.resource
name authorizer.resource.(string) authorizer.resource
fieldSelector authorizer.resource.(string) authorizer.resource
labelSelector authorizer.resource.(string) authorizer.resource
check authorizer.path.(string) authorizer.decision | authorizer.resource.(string) authorizer.decision
allowed authorizer.decision.() bool
reason authorizer.decision.() string
errored authorizer.decision.() bool
error authorizer.decision.() string";

static OVERLOADS: LazyLock<HashMap<&str, Vec<Overload>>> = LazyLock::new(|| {
    let mut by_name = HashMap::<_, Vec<Overload>>::new();
    for (name, overloads) in SIGNATURES.lines().filter_map(|line| line.split_once(' ')) {
        by_name.entry(name).or_default().extend(overloads.split(" | ").map(Overload::parse));
    }
    by_name
});

struct Overload {
    /// If set, the first argument is the receiver.
    is_method: bool,
    args: Vec<Type<'static>>,
    result: Type<'static>,
}

impl Overload {
    fn parse(mut text: &'static str) -> Overload {
        let mut args = Vec::new();
        let is_method = !text.starts_with('(');
        if is_method {
            args.push(take_type(&mut text));
        }
        text = text.trim_start_matches(['.', '(']);
        while !text.starts_with(')') {
            args.push(take_type(&mut text));
            text = text.trim_start_matches([',', ' ']);
        }
        text = text.trim_start_matches([')', ' ']);
        Overload { is_method, args, result: take_type(&mut text) }
    }
}

/// Consumes one type, such as `map(string, A)`, from the start of the string.
fn take_type(text: &mut &'static str) -> Type<'static> {
    let is_name_char = |char: char| char.is_alphanumeric() || "_.".contains(char);
    let (name, rest) = text.split_at(text.find(|char| !is_name_char(char)).unwrap_or(text.len()));
    let plain = name.trim_end_matches('.');
    *text = rest;
    // A trailing dot marks a method's receiver, so the parenthesis that follows holds arguments, not type parameters.
    if plain.len() < name.len() {
        return named_type(plain, Vec::new());
    }
    let mut params = Vec::new();
    if let Some(rest) = rest.strip_prefix('(') {
        *text = rest;
        while !text.starts_with(')') {
            params.push(take_type(text));
            *text = text.trim_start_matches([',', ' ']);
        }
        *text = &text[1..];
    }
    named_type(plain, params)
}

fn named_type(name: &'static str, params: Vec<Type<'static>>) -> Type<'static> {
    match name {
        "dyn" => Type::Any,
        "A" | "B" | "C" | "M" | "N" | "S" => Type::Param(name),
        _ => Type::Concrete(name, params),
    }
}

/// Returns the name of a namespaced function such as `sets.contains`, which parses as a method call.
pub fn namespaced_function(call: &CallExpr) -> Option<String> {
    let Expr::Ident(namespace) = &call.target.as_deref()?.expr else { return None };
    let name = format!("{namespace}.{}", call.func_name);
    OVERLOADS.contains_key(&*name).then_some(name)
}

/// Resolves an overload and returns its result type. A method's receiver is the first argument.
pub fn resolve_overload<'s>(name: &str, is_method: bool, args: &[Type<'s>]) -> Result<Type<'s>, String> {
    let overloads = OVERLOADS.get(name).ok_or_else(|| format!("undeclared reference to '{name}' (in container '')"))?;
    let mut found = None;
    for overload in overloads.iter().filter(|it| it.is_method == is_method && it.args.len() == args.len()) {
        let mut params = Params::new();
        if overload.args.iter().zip(args).all(|(expected, actual)| unify(expected, actual, &mut params)) {
            let result = substitute(&overload.result, &params);
            // Matching overloads with different results yield `dyn`.
            found = Some(if found.as_ref().is_none_or(|previous| *previous == result) { result } else { Type::Any });
        }
    }
    found.ok_or_else(|| no_overload(name, is_method, args))
}

fn no_overload(name: &str, is_method: bool, args: &[Type<'_>]) -> String {
    let names = |args: &[Type<'_>]| args.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let args = match args.split_first().filter(|_| is_method) {
        Some((receiver, args)) => format!("{receiver}.({})", names(args)),
        None => format!("({})", names(args)),
    };
    format!("found no matching overload for '{name}' applied to '{args}'")
}

/// Bindings of a signature's type parameters.
type Params<'s> = Vec<(&'static str, Type<'s>)>;

fn satisfies_constraint(param: &str, ty: &Type<'_>) -> bool {
    let names: &[&str] = match param {
        "M" | "N" => &["int", "uint", "double"],
        "C" => &["int", "uint", "double", "bool", "string", "bytes", "timestamp", "duration"],
        "S" => &["string", "bytes", "list", "map"],
        _ => return true,
    };
    match ty {
        Type::Any => true,
        Type::Concrete(name, _) => names.contains(name),
        _ => false,
    }
}

fn unify<'s>(expected: &Type<'s>, actual: &Type<'s>, params: &mut Params<'s>) -> bool {
    match (expected, actual) {
        (Type::Param(name), _) => match params.iter().find(|(bound, _)| bound == name) {
            Some((_, bound)) if *bound == Type::Any => true,
            Some((_, bound)) => types_compatible(bound, actual),
            None => {
                let is_allowed = satisfies_constraint(name, actual);
                params.push((*name, actual.clone()));
                is_allowed
            }
        },
        (Type::Any, _) | (_, Type::Any) => true,
        (Type::Concrete(lhs, lhs_params), Type::Concrete(rhs, rhs_params)) => {
            lhs == rhs && lhs_params.iter().zip(rhs_params).all(|(expected, actual)| unify(expected, actual, params))
        }
        _ => false,
    }
}

/// Checks whether two types are compatible. Null is compatible with object types.
pub fn types_compatible(lhs: &Type<'_>, rhs: &Type<'_>) -> bool {
    const NON_NULLABLE: [&str; 8] = ["int", "uint", "double", "bool", "string", "bytes", "list", "map"];
    let can_be_null = |ty: &Type<'_>| !matches!(ty, Type::Concrete(name, _) if NON_NULLABLE.contains(name));
    match (lhs, rhs) {
        (Type::Any, _) | (_, Type::Any) => true,
        (Type::Concrete("null", _), ty) | (ty, Type::Concrete("null", _)) => can_be_null(ty),
        (Type::Concrete(lhs, lhs_params), Type::Concrete(rhs, rhs_params)) => {
            lhs == rhs && lhs_params.iter().zip(rhs_params).all(|(lhs, rhs)| types_compatible(lhs, rhs))
        }
        _ => lhs == rhs,
    }
}

fn substitute<'s>(ty: &Type<'s>, params: &Params<'s>) -> Type<'s> {
    match ty {
        Type::Param(name) => params.iter().find(|(bound, _)| bound == name).map_or(Type::Any, |(_, ty)| ty.clone()),
        Type::Concrete(name, type_params) => {
            Type::Concrete(name, type_params.iter().map(|part| substitute(part, params)).collect())
        }
        ty => ty.clone(),
    }
}
