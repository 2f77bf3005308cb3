//! Job: pods that run until enough of them have succeeded.

use api::{
    json::{int, items, object_mut, set_default, str_field},
    meta::{self, time},
    validation::{
        field::{Errors, Path},
        names,
    },
    well_known::{JOB_CONTROLLER_UID_LABEL, JOB_NAME_LABEL},
};
use serde_json::{Value, json};

use crate::{
    built_in::{
        apps::{replica_set, workload},
        printer,
    },
    kind::{Context, GarbageCollection, GenerateNameCheck, Kind, Strategy, Subresource, UpdateScope, cow_strs},
    table::Column,
};

mod policies;
mod spec;
mod status;
mod update;

pub use spec::{validate as validate_spec, warning};

pub fn kind() -> Kind {
    Kind {
        categories: cow_strs(&["all"]),
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("Status", "The status of the job."),
            Column::string("Completions", "Succeeded pods out of the desired completions."),
            Column::string("Duration", "How long the job has run."),
            Column::age(),
            Column::string("Containers", "Names of the containers.").wide(),
            Column::string("Images", "Images of the containers.").wide(),
            Column::string("Selector", "The pod selector.").wide(),
        ],
        strategy: &Jobs,
        garbage_collection: GarbageCollection::OrphanAndWarn,
        generate_name_check: GenerateNameCheck::OnCreate,
        ..Kind::built_in("batch", "Job", "jobs")
    }
}

/// Labels set on a Job's pods. The unprefixed ones are legacy, but still in use.
const UID_LABELS: [&str; 2] = [JOB_CONTROLLER_UID_LABEL, "controller-uid"];
const NAME_LABELS: [&str; 2] = [JOB_NAME_LABEL, "job-name"];

/// Returns `UID_LABELS` and `NAME_LABELS` with the Job's current UID and name.
fn generated_labels(job: &Value) -> impl Iterator<Item = (&'static str, &str)> {
    let (uid, name) = (meta::uid(job), meta::name(job));
    UID_LABELS.into_iter().map(move |key| (key, uid)).chain(NAME_LABELS.into_iter().map(move |key| (key, name)))
}

struct Jobs;

impl Strategy for Jobs {
    fn default(&self, object: &mut Value) {
        workload::default(object);
        let spec = object_mut(object, "spec");
        drop_scheduling(spec);
        // With `parallelism` set, an unset `completions` is meaningful: the success of any pod completes the Job.
        if spec.get("parallelism").is_none() {
            set_default(spec, "completions", 1);
        }
        let backoff_limit = if spec.get("backoffLimitPerIndex").is_some() { i32::MAX } else { 6 };
        let replacement_policy = if spec.get("podFailurePolicy").is_some() { "Failed" } else { "TerminatingOrFailed" };
        for (key, value) in [
            ("parallelism", json!(1)),
            ("backoffLimit", json!(backoff_limit)),
            ("completionMode", json!("NonIndexed")),
            ("suspend", json!(false)),
            ("podReplacementPolicy", json!(replacement_policy)),
            ("manualSelector", json!(false)),
        ] {
            set_default(spec, key, value);
        }
    }

    fn prepare_create(&self, object: &mut Value, _context: &Context<'_>) {
        let has_labels = object.pointer("/spec/template/metadata/labels").is_some();
        if object["spec"]["manualSelector"] != true {
            generate_selector(object);
        }
        // The Job inherits its template's labels. Skip that if they are all generated and the Job's name is not a valid
        // label value: the same error would be reported for both sets of labels.
        if has_labels || names::label_value(meta::name(object)).is_empty() {
            default_labels(object);
        }
    }

    fn prepare_update(&self, new: &mut Value, _old: &Value, _scope: UpdateScope, _context: &Context<'_>) {
        default_labels(new);
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (spec, path) = (&object["spec"], Path::root("spec"));
        if spec.get("selector").is_none() {
            errors.required(&path.child("selector"), "");
        }
        spec::validate(errors, &path, spec, workload::selector(spec));
        spec::validate_pod_names(errors, object);
    }

    fn validate_create(&self, errors: &mut Errors, object: &Value) {
        let spec = &object["spec"];
        if spec["manualSelector"] == true {
            return;
        }
        // The generated labels must hold this Job's own UID and name. With other values, another Job could select these
        // pods.
        let path = Path::root("spec.template.metadata.labels");
        let labels = &spec["template"]["metadata"]["labels"];
        for (key, value) in generated_labels(object).filter(|(key, value)| labels[*key] != **value) {
            errors.invalid(&path.key(key), &labels[key], &format!("must be '{value}'"));
        }
        let generated = json!({"metadata": {"labels": generated_labels(object).collect::<Value>()}});
        if workload::selector(spec).is_some_and(|selector| !selector.matches_object(&generated)) {
            errors.invalid(&Path::root("spec.selector"), &spec["selector"], "`selector` not auto-generated");
        }
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        match scope {
            UpdateScope::Status => status::check(errors, new, old),
            UpdateScope::Main | UpdateScope::Approval | UpdateScope::Ephemeral | UpdateScope::Resources => {
                update::check(errors, new, old)
            }
        }
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = workload::warnings(object, old);
        warnings.extend(spec::warning("spec", &object["spec"]));
        warnings
    }

    fn cell_fields(&self) -> Option<&'static [&'static str]> {
        Some(printer::WORKLOAD_CELL_FIELDS)
    }

    fn cells(&self, object: &Value, now: i64) -> Vec<Value> {
        let (spec, status) = (&object["spec"], &object["status"]);
        let desired = match (int(spec, "completions"), int(spec, "parallelism")) {
            (Some(completions), _) => completions.to_string(),
            (None, Some(parallelism)) if parallelism > 1 => format!("1 of {parallelism}"),
            (None, _) => "1".to_owned(),
        };
        let completions = format!("{}/{desired}", int(status, "succeeded").unwrap_or_default());
        let end = time::parse(str_field(status, "completionTime")).unwrap_or(now);
        let duration = time::parse(str_field(status, "startTime")).map(|start| time::human_duration(end - start));
        let (containers, images) = printer::containers_and_images(&spec["template"]);
        vec![
            display_status(object).into(),
            completions.into(),
            duration.unwrap_or_default().into(),
            containers.into(),
            images.into(),
            replica_set::selector(object).into(),
        ]
    }

    fn field(&self, object: &Value, path: &str) -> Option<String> {
        (path == "status.successful").then(|| printer::number(object, "/status/succeeded").to_string())
    }
}

/// Drops `scheduling`: gang scheduling is not implemented, and Kubernetes drops the field too.
pub fn drop_scheduling(spec: &mut Value) {
    if let Some(spec) = spec.as_object_mut() {
        spec.remove("scheduling");
    }
}

/// Generates unique pod labels and a selector for them.
fn generate_selector(job: &mut Value) {
    let generated: Vec<(&str, Value)> = generated_labels(job).map(|(key, value)| (key, value.into())).collect();
    let spec = object_mut(job, "spec");
    let labels = object_mut(object_mut(object_mut(spec, "template"), "metadata"), "labels");
    for (key, value) in &generated {
        set_default(labels, key, value.clone());
    }
    // The selector uses only the first label, `batch.kubernetes.io/controller-uid`.
    let (key, uid) = &generated[0];
    set_default(object_mut(object_mut(spec, "selector"), "matchLabels"), key, uid.clone());
}

/// Defaults an unlabelled Job's labels to its template's.
fn default_labels(job: &mut Value) {
    if meta::labels(job).is_none_or(serde_json::Map::is_empty)
        && let Some(labels) = job.pointer("/spec/template/metadata/labels").cloned()
    {
        meta::set(job, "labels", labels);
    }
}

/// Returns whether a condition is `True`.
fn has_condition(job: &Value, condition: &str) -> bool {
    let mut conditions = items(&job["status"], "conditions").iter();
    conditions.any(|entry| str_field(entry, "type") == condition && str_field(entry, "status") == "True")
}

fn display_status(job: &Value) -> &'static str {
    let first_true =
        |conditions: &[&'static str]| conditions.iter().copied().find(|condition| has_condition(job, condition));
    let terminating = meta::deletion_timestamp(job).map(|_| "Terminating");
    let ended = first_true(&["Complete", "Failed"]).or(terminating);
    ended.or_else(|| first_true(&["Suspended", "FailureTarget", "SuccessCriteriaMet"])).unwrap_or("Running")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table;

    const CONTEXT: Context<'static> = Context { now: 0, user: "", uid: "", groups: &[], extra: &[] };

    /// Returns a new Job with these spec fields.
    pub fn job(overrides: &Value) -> Value {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n", "uid": "u"}, "spec": {
            "template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}}});
        for (key, value) in overrides.as_object().expect("fields of a spec") {
            object["spec"][key] = value.clone();
        }
        kind().default(&mut object);
        Jobs.prepare_create(&mut object, &CONTEXT);
        object
    }

    pub fn error_fields(causes: Vec<api::meta::cause::Cause>) -> String {
        causes.into_iter().map(|cause| cause.field).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn generates_selector_and_labels() {
        let object = job(&json!({}));
        let labels = json!({"batch.kubernetes.io/controller-uid": "u", "controller-uid": "u",
            "batch.kubernetes.io/job-name": "a", "job-name": "a"});
        assert_eq!(object["spec"]["template"]["metadata"]["labels"], labels);
        assert_eq!(object["metadata"]["labels"], labels);
        assert_eq!(object["spec"]["selector"], json!({"matchLabels": {"batch.kubernetes.io/controller-uid": "u"}}));
        assert_eq!((kind().validate(&object), kind().validate_create(&object)), (Vec::new(), Vec::new()));
    }

    #[test]
    fn rejects_foreign_selector_labels() {
        let template = |labels: Value| {
            json!({"metadata": {"labels": labels}, "spec": {"restartPolicy": "Never",
            "containers": [{"name": "c", "image": "i"}]}})
        };
        let table = [
            (json!({"template": template(json!({"job-name": "b"}))}), "spec.template.metadata.labels[job-name]"),
            (
                json!({"selector": {"matchLabels": {"x": "y"}}, "template": template(json!({"x": "y"}))}),
                "spec.selector",
            ),
            (
                json!({"manualSelector": true, "selector": {"matchLabels": {"x": "y"}}, "template": template(json!({"x": "y"}))}),
                "",
            ),
        ];
        for (overrides, expected) in table {
            let object = job(&overrides);
            assert_eq!(kind().validate(&object), [], "{overrides}");
            assert_eq!(error_fields(kind().validate_create(&object)), expected, "{overrides}");
        }
    }

    #[test]
    fn table_shows_status() {
        let mut object = job(&json!({"completions": 3, "parallelism": 2}));
        let row = |object: &Value| json!(table::cells(&kind(), object, 90)[1..4]);
        assert_eq!(row(&object), json!(["Running", "0/3", ""]));
        object["status"] = json!({"startTime": time::rfc3339(0), "succeeded": 2});
        assert_eq!(row(&object), json!(["Running", "2/3", "90s"]));
        object["spec"].as_object_mut().expect("a spec").remove("completions");
        object["status"]["completionTime"] = time::rfc3339(5).into();
        object["status"]["conditions"] =
            json!([{"type": "SuccessCriteriaMet", "status": "True"}, {"type": "Complete", "status": "True"}]);
        assert_eq!(row(&object), json!(["Complete", "2/1 of 2", "5s"]));
        assert_eq!(kind().field(&object, "status.successful").as_deref(), Some("2"));
    }
}
