//! Removes secrets from objects for a support bundle.
//!
//! A secret can be in any free text: a variable, an argument, an annotation, a header, a URL or a message. So a string
//! is kept only if its field is known to hold a name, an address, a quantity, a time or an enumeration.

use serde_json::Value;

const REDACTED: &str = "REDACTED";

/// Fields whose strings are kept.
const SAFE_FIELDS: &str = "accessModes add address apiGroup apiGroups apiVersion apiVersions architecture claimName \
    clusterIP clusterIPs cidr component concurrencyPolicy containerRuntimeVersion controller controllerName dnsPolicy \
    driver drop effect except externalTrafficPolicy failurePolicy fieldPath finalizers finishedAt gatewayClassName \
    generateName group host hostIP hostname hostnames hosts image imageID imagePullPolicy ingressClassName \
    internalTrafficPolicy ip ipFamilies ipFamilyPolicy kernelVersion key kind kubeletVersion loadBalancerClass \
    maxSurge maxUnavailable medium minAvailable mountPath name names namespace nodeName operatingSystem operations \
    operator osImage pathType phase podCIDR podCIDRs podIP policyTypes port priorityClassName protocol provisioner \
    qosClass reason reclaimPolicy reportingComponent resourceVersion resources restartPolicy runtimeClassName schedule \
    schedulerName scheme secretName serviceAccountName serviceName sessionAffinity sizeLimit startedAt status \
    storageClassName targetPort topologyKey type uid version volumeBindingMode volumeMode volumeName";

/// Fields that are kept with all that they contain.
const SAFE_TREES: &str = "affinity allocatable allocatedResources capacity hard labels limits matchExpressions \
    matchLabels nodeAffinity nodeSelector requests selector taints tolerations used";

/// Maps whose keys users choose, so that a key such as `name` says nothing about its value.
const FREE_MAPS: &str = "annotations binaryData data options parameters stringData volumeAttributes";

/// The reasons of events and conditions whose messages quote neither a program's output nor a field's value.
const SAFE_REASONS: &str = "APIServerUnreachable BackOff BackoffLimitExceeded ContainersNotReady CrashLoopBackOff \
    Evicted EvictionThresholdMet FailedScheduling KubeletNotReady NodeNotReady NodeStatusUnknown \
    PodNetworkUnreachable PortTaken ProgressDeadlineExceeded Unschedulable";

pub struct Redactor {
    safe_fields: Words,
    safe_trees: Words,
    free_maps: Words,
    safe_reasons: Words,
}

type Words = std::collections::HashSet<&'static str>;

impl Default for Redactor {
    fn default() -> Redactor {
        let [safe_fields, safe_trees, free_maps, safe_reasons] =
            [SAFE_FIELDS, SAFE_TREES, FREE_MAPS, SAFE_REASONS].map(|words| words.split_whitespace().collect());
        Redactor { safe_fields, safe_trees, free_maps, safe_reasons }
    }
}

impl Redactor {
    pub fn redact(&self, object: &mut Value) {
        self.visit(object, false);
    }

    fn visit(&self, value: &mut Value, is_safe: bool) {
        match value {
            Value::String(_) if !is_safe => *value = REDACTED.into(),
            Value::Array(items) => items.iter_mut().for_each(|item| self.visit(item, is_safe)),
            Value::Object(fields) => {
                fields.remove("managedFields");
                let reason = fields.get("reason").and_then(Value::as_str).unwrap_or_default();
                let has_safe_message = self.safe_reasons.contains(reason);
                for (key, field) in fields {
                    let key = key.as_str();
                    if let Some(map) = field.as_object_mut().filter(|_| self.free_maps.contains(key)) {
                        map.values_mut().for_each(|value| *value = REDACTED.into());
                    } else if !self.safe_trees.contains(key) {
                        let is_time = key.ends_with("Time") || key.ends_with("Timestamp");
                        self.visit(
                            field,
                            is_time || self.safe_fields.contains(key) || key == "message" && has_safe_message,
                        );
                    }
                }
            }
            _ => {}
        }
    }
}
