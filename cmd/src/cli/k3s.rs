//! Translates the flags, config keys and variables of k3s to our own, or says what to use instead. Pure, including its
//! submodules.
//!
//! A setting is judged by its effect. One that can be ignored without a loss gets a note. A refusal says what would be
//! lost without the setting, and a restriction is never ignored.

mod arguments;
mod table;
#[cfg(test)]
mod tests;
mod values;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

pub use self::table::{COMMANDS, SHORT_FLAGS, VARIABLES, find};
use self::table::{DUAL_STACK_FLAGS, Rule};
use super::parse::{
    schema::Schema,
    setting::{Report, Setting, Settings, Source, Value},
};

/// Our flags of which a k3s flag changes only a part, or only the default.
pub const AMENDED_FLAGS: [&str; 5] = ["advertise-address", "bind", "controllers", "encrypt", "node"];
/// Each pair gives the same secret.
pub const SECRET_FLAGS: [[&str; 2]; 2] = [["token", "token-file"], ["agent-token", "agent-token-file"]];

/// What one value of a k3s flag means here.
enum Effect {
    /// Sets one of our flags, unless that is given with the same or a higher precedence.
    Set(&'static str, String),
    /// Adds an item to one of our list flags, or to its default.
    Add(&'static str, &'static str),
    /// Sets one of our flags, unless any other setting does.
    Default(&'static str, &'static str),
    Note(String),
    Refuse(String),
    /// A mistake that k3s ignores. It gets a note in a config file, with which k3s has run, and is refused elsewhere.
    Mistake(String),
}

impl Effect {
    fn ignored(reason: &str) -> Effect {
        Effect::Note(format!("ignored: {reason}"))
    }

    fn unsupported(loss: &str) -> Effect {
        Effect::Refuse(format!("not supported: {loss}"))
    }

    /// Names a component's argument in the message.
    fn about(self, argument: &str) -> Effect {
        match self {
            Effect::Note(message) => Effect::Note(format!("{argument}: {message}")),
            Effect::Refuse(message) => Effect::Refuse(format!("{argument}: {message}")),
            other => other,
        }
    }
}

/// Returns settings that have only our own names.
pub fn translate(schema: &Schema, mut given: Settings, report: &mut Report) -> Settings {
    drop_overridden(&mut given);
    let is_of_k3s = |it: &&Setting| it.source == Source::K3sVariable || find(&schema.subcommand, &it.name).is_some();
    let k3s_origin = given.0.iter().find(is_of_k3s).map(|setting| setting.origin().to_owned());
    let (own, foreign): (Vec<_>, Vec<_>) = given.0.into_iter().partition(|it| schema.own_flag(&it.name).is_some());
    let (mut settings, foreign) = (Settings(own), Settings(foreign));
    apply_rules(schema, &foreign, &mut settings, report);
    for setting in settings.0.iter_mut().filter(|it| DUAL_STACK_FLAGS.contains(&&*it.name) && it.values.len() > 1) {
        setting.values = vec![Value { text: setting.texts().join(",").into(), origin: setting.origin().to_owned() }];
    }
    if let Some(origin) = k3s_origin.filter(|_| schema.subcommand == "server") {
        apply_listener(&foreign, &mut settings, report);
        apply_server_defaults(&origin, &mut settings, report);
    }
    settings
}

/// For `install`: k3s' switches are saved under our names, so `--SWITCH=false` does not undo an earlier `--SWITCH`.
pub fn note_switches_turned_off(schema: &Schema, given: &Settings, report: &mut Report) {
    for setting in given.0.iter().filter(|setting| setting.texts() == ["false"]) {
        let flag = find(&schema.subcommand, &setting.name).filter(|flag| !flag.takes_value);
        if let Some(Rule::Set(own, _) | Rule::Add(own, _)) = flag.map(|flag| &flag.rule) {
            report.note(setting.origin(), &format!("false changes no saved setting; to undo this flag, set --{own}"));
        }
    }
}

/// Of two flags that set the same thing, drops the one with the lower precedence.
fn drop_overridden(given: &mut Settings) {
    for pair in SECRET_FLAGS.into_iter().chain([["server", "join"]]) {
        if let [Some(first), Some(second)] = pair.map(|name| given.get(name).map(|setting| setting.source.clone()))
            && first != second
        {
            given.remove(if first < second { pair[0] } else { pair[1] });
        }
    }
}

fn apply_rules(schema: &Schema, foreign: &Settings, settings: &mut Settings, report: &mut Report) {
    let (mut additions, mut all_translated) = (Vec::new(), Vec::new());
    let mut defaults = Vec::new();
    for setting in &foreign.0 {
        let Some(flag) = find(&schema.subcommand, &setting.name) else { continue };
        let mut translated = Settings::default();
        for Value { text, origin } in setting.values.iter().filter(|value| flag.takes_value || value.text == "true") {
            let invalid = || vec![Effect::Refuse("the value is not valid UTF-8".to_owned())];
            for effect in text.to_str().map_or_else(invalid, |text| effects(&flag.rule, text)) {
                match effect {
                    Effect::Set(name, text) => {
                        // Kubernetes' components take the last value of a repeated argument.
                        if schema.own_flag(name).is_some_and(|arg| !matches!(arg.get_action(), clap::ArgAction::Append))
                        {
                            translated.remove(name);
                        }
                        translated.append(Setting::new(name, text, origin, setting.source.clone()));
                    }
                    Effect::Add(name, item) => additions.push(Setting::new(name, item, origin, setting.source.clone())),
                    Effect::Default(name, text) => defaults.push(Setting::new(name, text, origin, Source::K3sVariable)),
                    Effect::Note(note) => report.note(origin, &note),
                    Effect::Mistake(advice) if matches!(setting.source, Source::File { .. }) => {
                        report.note(origin, &format!("ignored, as in k3s: {advice}"));
                    }
                    Effect::Refuse(advice) | Effect::Mistake(advice) => report.problem(origin, advice),
                }
            }
        }
        all_translated.extend(translated.0.into_iter().map(|setting| (flag.takes_value, setting)));
    }
    // Switches come first, so that `--etcd-disable-snapshots` wins over a schedule.
    all_translated.sort_by_key(|(takes_value, _)| *takes_value);
    for (_, setting) in all_translated {
        // Those of `--kubelet-arg` add to those of our flags.
        if ["node-label", "node-taint"].contains(&setting.name.as_str()) {
            settings.append(setting);
        } else {
            settings.merge(setting);
        }
    }
    for addition in additions {
        add_item(schema, addition, settings);
    }
    for default in defaults {
        settings.merge(default);
    }
}

fn effects(rule: &Rule, text: &str) -> Vec<Effect> {
    match *rule {
        Rule::Own | Rule::Listener | Rule::AlreadyTrue => Vec::new(),
        Rule::Rename(name) => vec![Effect::Set(name, text.to_owned())],
        Rule::Set(name, value) => vec![Effect::Set(name, value.to_owned())],
        Rule::Add(name, item) => vec![Effect::Add(name, item)],
        Rule::Convert(convert) => convert(text),
        Rule::Arguments(component) => component.convert(text),
        Rule::Ignore(reason) => vec![Effect::ignored(reason)],
        Rule::Only(values, _) if values.iter().any(|value| value.eq_ignore_ascii_case(text)) => Vec::new(),
        Rule::Only(_, loss) | Rule::Refuse(loss) => vec![Effect::unsupported(loss)],
    }
}

fn add_item(schema: &Schema, addition: Setting, settings: &mut Settings) {
    let defaults = schema.own_flag(&addition.name).into_iter().flat_map(clap::Arg::get_default_values);
    if settings.get(&addition.name).is_none_or(|setting| setting.values.is_empty()) {
        for default in defaults {
            settings.append(Setting::new(
                &addition.name,
                default.as_os_str(),
                addition.origin(),
                addition.source.clone(),
            ));
        }
    }
    let items = settings.get(&addition.name).map(Setting::texts).unwrap_or_default().join(",");
    if !items.split(',').any(|item| addition.texts() == [item]) {
        settings.append(addition);
    }
}

/// Combines `--bind-address` and `--https-listen-port` into `--bind`, and checks that no other port differs.
fn apply_listener(foreign: &Settings, settings: &mut Settings, report: &mut Report) {
    let own_source = settings.get("bind").map(|bind| bind.source.clone());
    for name in ["bind-address", "https-listen-port"] {
        let Some(part) = foreign.get(name).filter(|part| Some(&part.source) > own_source.as_ref()) else { continue };
        let (mut address, text) = (bind_address(settings), part.texts().join(","));
        let parsed = match name {
            "bind-address" => text.parse().map(|ip| address.set_ip(ip)).map_err(|_| "expected an IP address"),
            _ => text.parse().map(|port| address.set_port(port)).map_err(|_| "expected a port, up to 65535"),
        };
        parsed.unwrap_or_else(|message| report.problem(part.origin(), message));
        settings.remove("bind");
        settings.merge(Setting::new("bind", address.to_string(), part.origin(), part.source.clone()));
    }
    let port = bind_address(settings).port().to_string();
    for other in ["advertise-port", "supervisor-port"].into_iter().filter_map(|name| foreign.get(name)) {
        // 0 stands for the listening port.
        if other.texts().iter().any(|text| *text != port && text != "0") {
            let loss = "clients would have to use the one port that a server listens on; set it with --bind";
            report.problem(other.origin(), format!("not supported: {loss}"));
        }
    }
}

fn bind_address(settings: &Settings) -> SocketAddr {
    let configured = settings.get("bind").and_then(|bind| bind.texts().last()?.parse().ok());
    configured.unwrap_or((Ipv4Addr::UNSPECIFIED, 6443).into())
}

/// A k3s server runs a node. Unless that has an external IP, its address is also in the admin kubeconfig.
fn apply_server_defaults(origin: &str, settings: &mut Settings, report: &mut Report) {
    if settings.get("node").is_none() {
        report.note(origin, "this is a k3s setting, so the server also runs a node; --disable-agent turns that off");
        settings.merge(Setting::new("node", "true", origin, Source::K3sVariable));
    }
    let node_ip = settings.get("node-ip").and_then(|it| it.texts().first()?.split(',').next()?.parse::<IpAddr>().ok());
    let has_other_address = settings.get("node-external-ip").is_some() || !bind_address(settings).ip().is_unspecified();
    if let Some(ip) = node_ip.filter(|_| !has_other_address) {
        settings.merge(Setting::new("advertise-address", ip.to_string(), origin, Source::K3sVariable));
    }
}
