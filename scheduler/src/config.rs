//! Reads scheduler profiles from a `KubeSchedulerConfiguration`. Unsupported fields are rejected.

use std::{ops::RangeInclusive, sync::Arc};

use serde_json::Value;

use crate::{
    filter,
    profile::{Fit, Profile, Profiles, Resource, Strategy},
    score,
};

/// Top-level fields that do not affect profiles: the type's name, which [`read`] checks, and kube-scheduler's process
/// settings, which are accepted and ignored.
const IGNORED_FIELDS: &str = "apiVersion kind clientConnection leaderElection parallelism enableProfiling \
                              enableContentionProfiling delayCacheUntilActive";
const PREEMPTION: &str = "DefaultPreemption";
/// Kubernetes plugins whose behavior is always on here.
const ALWAYS_ENABLED_PLUGINS: [&str; 4] = ["PrioritySort", "SchedulingGates", "VolumeZone", "DefaultBinder"];
/// Without these filters, a pod could be bound where its volumes or devices are unavailable.
const REQUIRED_FILTERS: [&str; 2] = ["VolumeBinding", "DynamicResources"];

/// Parses the file's content. Errors start with the field path.
pub fn read(file: &Value) -> Result<Profiles, String> {
    let file = Field { value: file, path: String::new() };
    file.allow_only(&format!("percentageOfNodesToScore profiles {IGNORED_FIELDS}"))?;
    file.get("apiVersion").one_of(&["kubescheduler.config.k8s.io/v1"])?;
    file.get("kind").one_of(&["KubeSchedulerConfiguration"])?;
    let percent_scored = file.get("percentageOfNodesToScore").number(0..=100)?.unwrap_or_default() as usize;
    let base = Profile { percentage_of_nodes_to_score: percent_scored, ..Profile::default() };
    let mut profiles = Profiles(Vec::new());
    for field in file.get("profiles").items()? {
        let profile = parse_profile(&field, base.clone())?;
        if profiles.named(&profile.name).is_some() {
            return Err(field.get("schedulerName").error(&format!("duplicate profile name {}", profile.name)));
        }
        profiles.0.push(Arc::new(profile));
    }
    Ok(if profiles.0.is_empty() { Profiles(vec![Arc::new(base)]) } else { profiles })
}

fn parse_profile(field: &Field<'_>, mut profile: Profile) -> Result<Profile, String> {
    field.allow_only("schedulerName percentageOfNodesToScore plugins pluginConfig")?;
    if !field.get("schedulerName").value.is_null() {
        field.get("schedulerName").text()?.clone_into(&mut profile.name);
    }
    if let Some(percent) = field.get("percentageOfNodesToScore").number(0..=100)? {
        profile.percentage_of_nodes_to_score = percent as usize;
    }
    // A specific extension point overrides `multiPoint`. `preFilter` and `preScore` are ignored: plugins prepare on
    // demand.
    let (plugins, points) = (field.get("plugins"), "multiPoint preFilter filter postFilter preScore score");
    plugins.allow_only(points)?;
    for point in points.split(' ') {
        apply_plugins(&mut profile, point, &plugins.get(point))?;
    }
    if let Some(name) = REQUIRED_FILTERS.iter().find(|name| profile.disabled_filters.contains(*name)) {
        return Err(plugins.error(&format!("the filter of {name} cannot be disabled")));
    }
    for config in field.get("pluginConfig").items()? {
        config.allow_only("name args")?;
        config.get("name").one_of(&["NodeResourcesFit"])?;
        config.get("args").allow_only("apiVersion kind scoringStrategy")?;
        parse_scoring_strategy(&mut profile.fit, &config.get("args").get("scoringStrategy"))?;
    }
    Ok(profile)
}

/// Applies an extension point's `disabled` list, then its `enabled` list.
fn apply_plugins(profile: &mut Profile, point: &str, field: &Field<'_>) -> Result<(), String> {
    field.allow_only("disabled enabled")?;
    let applies_to = |candidate: &str| point == candidate || point == "multiPoint";
    let mut allowed: Vec<&str> = filter::ALL.iter().map(|filter| filter.name).chain([PREEMPTION, "*"]).collect();
    allowed
        .extend(score::ALL.iter().map(|score| score.name).filter(|name| filter::ALL.iter().all(|f| f.name != *name)));
    for (list, is_enabled) in [("disabled", false), ("enabled", true)] {
        for plugin in field.get(list).items()? {
            plugin.allow_only("name weight")?;
            if is_enabled && ALWAYS_ENABLED_PLUGINS.iter().any(|always| plugin.value["name"] == *always) {
                continue;
            }
            let name = plugin.get("name").one_of(&allowed)?;
            let matches_name = |candidate: &str| name == candidate || name == "*";
            // As in Kubernetes, a plugin listed without a weight gets 1, not its default weight.
            let weight = plugin.get("weight").number(0..=i32::MAX.into())?.unwrap_or(1).max(1);
            for row in filter::ALL.iter().filter(|row| applies_to("filter") && matches_name(row.name)) {
                match is_enabled {
                    true => profile.disabled_filters.remove(row.name),
                    false => profile.disabled_filters.insert(row.name),
                };
            }
            let scores = score::ALL.iter().filter(|row| applies_to("score") && matches_name(row.name));
            profile.weights.extend(scores.map(|row| (row.name, if is_enabled { weight } else { 0 })));
            if applies_to("postFilter") && matches_name(PREEMPTION) {
                profile.preempts = is_enabled;
            }
        }
    }
    Ok(())
}

fn parse_scoring_strategy(fit: &mut Fit, field: &Field<'_>) -> Result<(), String> {
    if field.value.is_null() {
        return Ok(());
    }
    field.allow_only("type resources requestedToCapacityRatio")?;
    fit.strategy = match field.get("type").one_of(&["LeastAllocated", "MostAllocated", "RequestedToCapacityRatio"])? {
        "LeastAllocated" => Strategy::LeastAllocated,
        "MostAllocated" => Strategy::MostAllocated,
        _ => Strategy::Shape(parse_shape(&field.get("requestedToCapacityRatio").get("shape"))?),
    };
    let resources = field.get("resources").items()?;
    if !resources.is_empty() {
        fit.resources.clear();
    }
    for field in resources {
        field.allow_only("name weight")?;
        let resource = match field.get("name").text()? {
            "cpu" => Resource::Cpu,
            "memory" => Resource::Memory,
            "ephemeral-storage" => Resource::EphemeralStorage,
            name => Resource::Extended(name.to_owned()),
        };
        fit.resources.push((resource, field.get("weight").number(0..=100)?.unwrap_or(1).max(1)));
    }
    Ok(())
}

/// Parses a shape, scaling the file's scores from 0-10 to 0-100.
fn parse_shape(field: &Field<'_>) -> Result<Vec<(i64, i64)>, String> {
    let mut points: Vec<(i64, i64)> = Vec::new();
    for point in field.items()? {
        point.allow_only("utilization score")?;
        let used = point.get("utilization").number(0..=100)?.unwrap_or_default();
        if points.last().is_some_and(|(previous, _)| *previous >= used) {
            return Err(point.get("utilization").error("must be more than the one before it"));
        }
        points.push((used, 10 * point.get("score").number(0..=10)?.unwrap_or_default()));
    }
    if points.is_empty() { Err(field.error("needs at least one point")) } else { Ok(points) }
}

/// A value in the file and its path. Null if omitted.
struct Field<'a> {
    value: &'a Value,
    path: String,
}

impl<'a> Field<'a> {
    fn get(&self, name: &str) -> Field<'a> {
        let path = if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) };
        Field { value: &self.value[name], path }
    }

    /// Formats an error for this field.
    fn error(&self, message: &str) -> String {
        format!("{}: {message}", if self.path.is_empty() { "the file" } else { &self.path })
    }

    /// Rejects fields other than the space-separated `names`.
    fn allow_only(&self, names: &str) -> Result<(), String> {
        let fields = match self.value {
            Value::Null => return Ok(()),
            value => value.as_object().ok_or_else(|| self.error("must be a map"))?,
        };
        match fields.keys().find(|name| !names.split(' ').any(|allowed| allowed == *name)) {
            Some(name) => {
                Err(self.get(name).error(&format!("not supported; supported fields are {}", names.replace(' ', ", "))))
            }
            None => Ok(()),
        }
    }

    fn items(&self) -> Result<Vec<Field<'a>>, String> {
        let item = |(index, value)| Field { value, path: format!("{}[{index}]", self.path) };
        match self.value {
            Value::Null => Ok(Vec::new()),
            Value::Array(items) => Ok(items.iter().enumerate().map(item).collect()),
            _ => Err(self.error("must be a list")),
        }
    }

    fn text(&self) -> Result<&'a str, String> {
        self.value.as_str().filter(|text| !text.is_empty()).ok_or_else(|| self.error("must be a name"))
    }

    fn one_of(&self, allowed: &[&str]) -> Result<&'a str, String> {
        let text = self.value.as_str().filter(|text| allowed.contains(text));
        text.ok_or_else(|| self.error(&format!("must be one of {}", allowed.join(", "))))
    }

    fn number(&self, range: RangeInclusive<i64>) -> Result<Option<i64>, String> {
        match self.value.as_i64().filter(|number| range.contains(number)) {
            None if !self.value.is_null() => {
                Err(self.error(&format!("must be a whole number from {} to {}", range.start(), range.end())))
            }
            number => Ok(number),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read_profiles(profiles: Value) -> Result<Profiles, String> {
        read(&json!({
            "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
            "clientConnection": {"kubeconfig": "/etc/scheduler.conf"}, "profiles": profiles,
        }))
    }

    fn scoring(strategy: Value) -> Value {
        json!([{"name": "NodeResourcesFit", "args": {"scoringStrategy": strategy}}])
    }

    #[test]
    fn profile_overrides_defaults() {
        assert_eq!(read_profiles(Value::Null), Ok(Profiles::default()));
        let shape = json!({"shape": [{"utilization": 0, "score": 0}, {"utilization": 90, "score": 10}]});
        let field = json!([{}, {
            "schedulerName": "packed", "percentageOfNodesToScore": 50,
            "plugins": {
                "multiPoint": {"disabled": [{"name": "NodePorts"}, {"name": "DefaultPreemption"}], "enabled": [{"name": "PrioritySort"}]},
                "preScore": {"disabled": [{"name": "*"}]},
                "score": {"disabled": [{"name": "*"}], "enabled": [{"name": "NodeResourcesFit", "weight": 5}, {"name": "NodeAffinity"}]},
            },
            "pluginConfig": scoring(json!({
                "type": "RequestedToCapacityRatio", "requestedToCapacityRatio": shape,
                "resources": [{"name": "cpu"}, {"name": "example.org/gpu", "weight": 3}],
            })),
        }]);
        let resources = vec![(Resource::Cpu, 1), (Resource::Extended("example.org/gpu".into()), 3)];
        let packed = Profile {
            name: "packed".into(),
            disabled_filters: ["NodePorts"].into(),
            // In the order of `score::ALL`: all disabled, except NodeAffinity (1) and NodeResourcesFit (5).
            weights: score::ALL.iter().map(|row| row.name).zip([0, 1, 0, 0, 5, 0, 0, 0]).collect(),
            preempts: false,
            percentage_of_nodes_to_score: 50,
            fit: Fit { strategy: Strategy::Shape(vec![(0, 0), (90, 100)]), resources },
        };
        assert_eq!(read_profiles(field), Ok(Profiles(vec![Arc::default(), Arc::new(packed)])));
    }

    #[test]
    fn rejects_unsupported_fields_with_path() {
        let non_increasing = json!({"shape": [{"utilization": 50}, {"utilization": 50}]});
        for (field, expected) in [
            (json!({}), "profiles: must be a list"),
            (json!([{}, {}]), "profiles[1].schedulerName: duplicate profile name default-scheduler"),
            (json!([{"schedulerName": ""}]), "profiles[0].schedulerName: must be a name"),
            (json!([{"percentageOfNodesToScore": 101}]), "profiles[0].percentageOfNodesToScore: must be a whole"),
            (
                json!([{"plugins": {"bind": {}}}]),
                "profiles[0].plugins.bind: not supported; supported fields are multiPoint,",
            ),
            (
                json!([{"plugins": {"score": {"enabled": [{"name": "UnknownPlugin"}]}}}]),
                "profiles[0].plugins.score.enabled[0].name: must be one of NodeName,",
            ),
            (
                json!([{"plugins": {"filter": {"disabled": [{"name": "*"}]}}}]),
                "profiles[0].plugins: the filter of VolumeBinding cannot be disabled",
            ),
            (
                json!([{"pluginConfig": [{"name": "NodeAffinity"}]}]),
                "profiles[0].pluginConfig[0].name: must be one of NodeResourcesFit",
            ),
            (
                json!([{"pluginConfig": scoring(json!({"type": "RequestedToCapacityRatio", "requestedToCapacityRatio": non_increasing}))}]),
                "profiles[0].pluginConfig[0].args.scoringStrategy.requestedToCapacityRatio.shape[1].utilization: must be more",
            ),
        ] {
            let error = read_profiles(field).expect_err(expected);
            assert!(error.starts_with(expected), "{error}");
        }
        assert_eq!(read(&json!([])), Err("the file: must be a map".to_owned()));
    }
}
