//! CronJob: Jobs on a schedule.

use api::{
    json::{items, non_empty_str, object_mut},
    meta::{self, selector::Selector, time},
    util::cron::Schedule,
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use jiff::tz::TimeZoneDatabase;
use serde_json::Value;

use super::job;
use crate::{
    built_in::{apps::workload, core::pod, printer},
    kind::{GenerateNameCheck, Kind, Strategy, Subresource, cow_strs},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["cj"]),
        categories: cow_strs(&["all"]),
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("Schedule", "The schedule in cron format.").string_at("/spec/schedule"),
            Column::string("Timezone", "The time zone of the schedule."),
            Column::boolean("Suspend", "Whether new jobs are suspended."),
            Column::integer("Active", "The number of running jobs."),
            Column::string("Last Schedule", "Time since the last job was scheduled."),
            Column::age(),
            Column::string("Containers", "Names of the containers.").wide(),
            Column::string("Images", "Images of the containers.").wide(),
            Column::string("Selector", "The pod selector.").wide(),
        ],
        strategy: &CronJobs,
        generate_name_check: GenerateNameCheck::OnCreate,
        ..Kind::built_in("batch", "CronJob", "cronjobs")
    }
}

/// The controller names each Job by appending a hyphen and up to ten digits, and the result must fit in a label.
const MAX_NAME_LEN: usize = names::LABEL_LIMIT - 11;

struct CronJobs;

impl Strategy for CronJobs {
    fn default(&self, object: &mut Value) {
        let job = object_mut(object_mut(object_mut(object, "spec"), "jobTemplate"), "spec");
        job::drop_scheduling(job);
        if let Some(spec) = job.pointer_mut("/template/spec") {
            pod::defaults::template(spec);
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        let (spec, path) = (&object["spec"], Path::root("spec"));
        if let Some(schedule) = non_empty_str(spec, "schedule") {
            // Old clients prefix the schedule with a time zone.
            let time_zone_error = schedule
                .contains("TZ")
                .then(|| "cannot use TZ or CRON_TZ in schedule, use timeZone field instead".to_owned());
            let error = time_zone_error.or_else(|| Schedule::parse(schedule).err());
            errors.invalid_each(&path.child("schedule"), schedule, error);
        }
        if let Some(zone) = spec.get("timeZone").and_then(Value::as_str)
            && !is_known_time_zone(zone)
        {
            errors.invalid_str(&path.child("timeZone"), zone, "must be a known time zone, such as Europe/Berlin");
        }
        let path = path.child("jobTemplate");
        let (job, path) = (&spec["jobTemplate"]["spec"], path.child("spec"));
        job::validate_spec(errors, &path, job, Some(Selector::everything()));
        if let Some(selector) = job.get("selector") {
            errors.invalid(&path.child("selector"), selector, "`selector` will be auto-generated");
            errors.nested_errors(&path.child("selector"), NestedErrors::Suppress);
        }
        if job["manualSelector"] == true {
            errors.not_supported(&path.child("manualSelector"), "true", &["false"]);
        }
    }

    fn validate_create(&self, errors: &mut Errors, object: &Value) {
        let name = meta::name(object);
        if name.len() > MAX_NAME_LEN {
            let detail = format!("must be no more than {MAX_NAME_LEN} characters");
            errors.invalid_str(&Path::root("metadata.name"), name, &detail);
        }
    }

    fn warnings(&self, object: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = workload::warnings_at("spec.jobTemplate.spec.template", object, old);
        warnings.extend(job::warning("spec.jobTemplate.spec", &object["spec"]["jobTemplate"]["spec"]));
        warnings
    }

    fn cells(&self, object: &Value, now: i64) -> Vec<Value> {
        let (spec, status) = (&object["spec"], &object["status"]);
        let suspended = spec.get("suspend").map_or(printer::UNSET, |flag| if *flag == true { "True" } else { "False" });
        let last = non_empty_str(status, "lastScheduleTime").map(|last| time::age(last, now));
        let (containers, images) = printer::containers_and_images(&spec["jobTemplate"]["spec"]["template"]);
        vec![
            printer::text_or_none(spec, "timeZone").into(),
            suspended.into(),
            items(status, "active").len().into(),
            last.unwrap_or_else(|| printer::NONE.to_owned()).into(),
            containers.into(),
            images.into(),
            // The Selector column: a job template may not have a selector.
            printer::NONE.into(),
        ]
    }
}

/// Whether a time zone is known, by exactly this name.
fn is_known_time_zone(name: &str) -> bool {
    TimeZoneDatabase::bundled().get(name).is_ok_and(|zone| zone.iana_name() == Some(name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    fn cron_job(overrides: &Value) -> Value {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"schedule": "@daily",
            "jobTemplate": {"spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [
                {"name": "c", "image": "i"}]}}}}}});
        for (key, value) in overrides.as_object().expect("fields of a spec") {
            object["spec"][key] = value.clone();
        }
        kind().default(&mut object);
        object
    }

    #[test]
    fn reports_invalid_fields() {
        let template = json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}});
        let job = |key: &str, value: Value| json!({"jobTemplate": {"spec": {"template": template, key: value}}});
        let table = [
            (json!({"schedule": "0 3 * * mon", "timeZone": "Europe/Berlin"}), ""),
            (json!({"schedule": "hourly"}), "spec.schedule"),
            (json!({"schedule": ""}), "spec.schedule"),
            (json!({"schedule": "TZ=UTC 0 3 * * *"}), "spec.schedule"),
            (json!({"timeZone": "europe/berlin"}), "spec.timeZone"),
            (json!({"timeZone": ""}), "spec.timeZone"),
            (json!({"concurrencyPolicy": "Maybe"}), "spec.concurrencyPolicy"),
            (job("selector", json!({})), "spec.jobTemplate.spec.selector"),
            (job("manualSelector", json!(true)), "spec.jobTemplate.spec.manualSelector"),
            (job("completionMode", json!("Indexed")), "spec.jobTemplate.spec.completions"),
        ];
        for (overrides, expected) in table {
            let fields: Vec<String> =
                kind().validate(&cron_job(&overrides)).into_iter().map(|cause| cause.field).collect();
            assert_eq!(fields.join(" "), expected, "{overrides}");
        }
        let mut object = cron_job(&json!({}));
        for (length, error_count) in [(52, 0), (53, 1)] {
            meta::set_name(&mut object, &"a".repeat(length));
            assert_eq!(kind().validate_create(&object).len(), error_count, "{length}");
        }
    }

    #[test]
    fn table_shows_schedule() {
        let mut object = cron_job(&json!({"suspend": true}));
        object["status"] = json!({"active": [{}], "lastScheduleTime": time::rfc3339(0)});
        assert_eq!(
            json!(table::cells(&kind(), &object, 60)),
            json!(["a", "@daily", "<none>", "True", 1, "60s", "<unknown>", "c", "i", "<none>"])
        );
    }
}
