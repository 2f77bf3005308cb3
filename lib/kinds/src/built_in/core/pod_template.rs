//! PodTemplate: a standalone pod template.

use api::validation::field::{Errors, Path};
use serde_json::Value;

use super::pod;
use crate::{
    built_in::printer,
    kind::{GenerateNameCheck, Kind, Strategy},
    table::Column,
};

pub fn kind() -> Kind {
    Kind {
        columns: vec![
            Column::name(),
            Column::string("Containers", "Names of the containers."),
            Column::string("Images", "Images of the containers."),
            Column::string("Pod Labels", "The labels of the template."),
        ],
        generation_fields: &["template"],
        strategy: &PodTemplates,
        generate_name_check: GenerateNameCheck::OnCreate,
        returns_deleted_object: true,
        ..Kind::built_in("", "PodTemplate", "podtemplates")
    }
}

struct PodTemplates;

impl Strategy for PodTemplates {
    fn default(&self, object: &mut Value) {
        if let Some(pod_spec) = object.pointer_mut("/template/spec") {
            pod::defaults::template(pod_spec);
        }
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        pod::validate::template(errors, &Path::root("template"), &object["template"]);
    }

    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let template = &object["template"];
        let (containers, images) = printer::containers_and_images(template);
        vec![containers.into(), images.into(), printer::labels(&template["metadata"], "labels").into()]
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table;

    #[test]
    fn defaults_and_validates_template() {
        let mut object = json!({"metadata": {"name": "a", "namespace": "n"}, "template": {
            "metadata": {"labels": {"a": "b"}},
            "spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}});
        kind().default(&mut object);
        assert_eq!(object["template"]["spec"]["containers"][0]["imagePullPolicy"], "Always");
        assert_eq!(kind().validate(&object), []);
        assert_eq!(json!(table::cells(&kind(), &object, 0)), json!(["a", "c", "i", "a=b"]));
        object["template"]["spec"]["containers"] = json!([]);
        let fields: Vec<String> = kind().validate(&object).into_iter().map(|cause| cause.field).collect();
        assert_eq!(fields, ["template.spec.containers"]);
    }
}
