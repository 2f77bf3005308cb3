//! Overload signatures for the CEL type checker: the standard library, cel-go extensions and Kubernetes libraries up to
//! v1.37.
//! <https://kubernetes.io/docs/reference/using-api/cel/#cel-options-language-features-and-libraries>

use std::{collections::HashMap, sync::LazyLock};

use super::unify::substitute;
use crate::types::Type;

/// Each line has a name and its overloads: `(int) string` is a function of an int, `int.() string` a method on one. `A`
/// and `B` are any type, `C` is comparable, `N` and `M` are different numeric types, and `S` has a size. An operand
/// without a type, such as `[][0]`, takes the first overload, so arithmetic is in the order that Kubernetes has.
const SIGNATURES: &str = "
!_ (bool) bool
-_ (double) double | (int) int
_?_:_ (bool, A, A) A
_==_ (A, A) bool
_!=_ (A, A) bool
_<_ (C, C) bool | (N, M) bool
_<=_ (C, C) bool | (N, M) bool
_>_ (C, C) bool | (N, M) bool
_>=_ (C, C) bool | (N, M) bool
_+_ (bytes, bytes) bytes | (double, double) double | (duration, duration) duration | (duration, timestamp) timestamp
_+_ (timestamp, duration) timestamp | (int, int) int | (list(A), list(A)) list(A) | (string, string) string
_+_ (uint, uint) uint
_-_ (double, double) double | (duration, duration) duration | (int, int) int | (timestamp, duration) timestamp
_-_ (timestamp, timestamp) duration | (uint, uint) uint
_*_ (double, double) double | (int, int) int | (uint, uint) uint
_/_ (double, double) double | (int, int) int | (uint, uint) uint
_%_ (int, int) int | (uint, uint) uint
@in (A, list(A)) bool | (A, map(A, B)) bool
_[_] (list(A), int) A | (map(A, B), A) B | (optional_type(list(A)), int) optional_type(A)
_[_] (optional_type(map(A, B)), A) optional_type(B)
_[?_] (list(A), int) optional_type(A) | (map(A, B), A) optional_type(B)
_[?_] (optional_type(list(A)), int) optional_type(A) | (optional_type(map(A, B)), A) optional_type(B)

type (A) type(A)
dyn (A) dyn
size (S) int | S.() int
bool (bool) bool | (string) bool
int (N) int | (string) int | (timestamp) int | (duration) int
uint (N) uint | (string) uint
double (N) double | (string) double
string (N) string | (string) string | (bool) string | (bytes) string | (timestamp) string | (duration) string
string (net.IP) string | (net.CIDR) string
bytes (bytes) bytes | (string) bytes
timestamp (timestamp) timestamp | (string) timestamp | (int) timestamp
duration (duration) duration | (string) duration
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
flatten list(list(A)).() list(A) | list(dyn).(int) list(dyn)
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
containsIP net.CIDR.(string) bool | net.CIDR.(net.IP) bool
containsCIDR net.CIDR.(string) bool | net.CIDR.(net.CIDR) bool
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
        by_name.entry(name).or_default().extend(overloads.split(" | ").map(Overload::parse).flat_map(Overload::expand));
    }
    by_name
});

/// The type parameters, in the order of their variables.
const PARAMS: [&str; 6] = ["A", "B", "C", "S", "N", "M"];

pub fn overloads(name: &str) -> Option<&'static [Overload]> {
    OVERLOADS.get(name).map(Vec::as_slice)
}

pub fn is_function(name: &str) -> bool {
    OVERLOADS.contains_key(name)
}

#[derive(PartialEq)]
pub struct Overload {
    /// If set, the first argument is the receiver.
    pub is_method: bool,
    pub args: Vec<Type<'static>>,
    pub result: Type<'static>,
}

impl Overload {
    /// Returns one overload for each type that `C`, `S`, `N` and `M` stand for. No signature combines them, except `N`
    /// with `M`, so one pass through all their types finds every overload.
    fn expand(self) -> Vec<Overload> {
        let comparable = ["int", "uint", "double", "bool", "duration", "timestamp", "string", "bytes"].map(Type::plain);
        let (a, b) = (Type::Var(0), Type::Var(1));
        let sized = [Type::plain("bytes"), Type::list(a.clone()), Type::map(a.clone(), b.clone()), Type::STRING];
        let numeric_pairs = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)].into_iter().cycle();
        let mut overloads = Vec::new();
        for ((c, s), (n, m)) in comparable.iter().zip(sized.iter().cycle()).zip(numeric_pairs) {
            let types = [&a, &b, c, s, &comparable[n], &comparable[m]].map(Type::clone);
            let args = self.args.iter().map(|ty| substitute(ty, &types)).collect();
            let overload = Overload { is_method: self.is_method, args, result: substitute(&self.result, &types) };
            if !overloads.contains(&overload) {
                overloads.push(overload);
            }
        }
        overloads
    }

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
        _ => PARAMS.iter().position(|param| *param == name).map_or(Type::Concrete(name, params), Type::Var),
    }
}
