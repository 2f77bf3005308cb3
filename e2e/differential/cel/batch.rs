//! Observes a batch of expressions in one cluster, through one CRD and one admission policy.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    cluster::{Cluster, Response, TIMEOUT},
    outcome::{Aspect, Outcome, Outcomes},
};

const GROUP: &str = "cel.example.com";
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies";
const BINDINGS: &str = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings";

/// A rule's estimate is reported only above the limit of 10,000,000, as a factor with six decimals. This term costs
/// a tenth of the limit, so that on a list of ten items the decimals are the estimate.
const ESTIMATE_PADDING: &str = "self.padding.contains(self.padding)";
/// With it, a batch stays within the limit for a whole schema.
const MAX_RUNNABLE_ESTIMATE: u64 = 400_000;
/// Uses up all but 500 of the runtime limit, and 1 more for each item of `tail`. Flattening costs its depth for each
/// item, and takes no time.
const RUNTIME_PADDING: &str = "[0].flatten(999500).size() + self.tail.sum() == 1";
const MAX_MEASURED_COST: u64 = 500;
/// Kubernetes truncates a response's warnings beyond 4,096 characters.
const WARNINGS_PER_PAGE: usize = 10;

#[derive(Deserialize)]
pub struct Fixture {
    properties: Value,
    value: Value,
}

pub struct Batch<'a> {
    pub cluster: &'a Cluster,
    pub fixture: &'a Fixture,
    /// The CRD's plural, and the name of the policy.
    pub name: String,
    /// With their indexes in the run.
    pub expressions: &'a [(usize, String)],
    /// The runtime cost is measured for one expression in so many.
    pub cost_sampling: usize,
}

impl Batch<'_> {
    /// Compiles the expressions, and installs those that can run.
    pub async fn install(&self, outcomes: &mut Outcomes) -> Result<()> {
        self.estimate(outcomes).await?;
        let mut rules = Vec::new();
        for (index, text) in self.runnable_rules(outcomes) {
            let is_skipped = format!("self.probe != -2 && self.onlyRule != {index}");
            rules.push(json!({"rule": format!("{is_skipped} || '#{index}#' == '' || [{text}].size() == 0"),
                "message": format!("#{index}#"), "messageExpression": print(*index, text)}));
            if index % self.cost_sampling == 0 {
                rules.push(
                    json!({"rule": format!("self.probe != {index} || {RUNTIME_PADDING} && [{text}].size() == 1")}),
                );
            }
        }
        self.cluster.create(CRDS, &self.crd(self.schema(rules))).await?;

        let response = self
            .cluster
            .dry_run(POLICIES, &self.policy(&self.expressions.iter().collect::<Vec<_>>(), Vec::new()))
            .await?;
        for cause in response.causes {
            let position = number_after(&cause.field, "variables[").with_context(|| format!("unexpected {cause:?}"))?;
            outcomes.insert((self.expressions[position].0, Aspect::PolicyResult), Outcome::Rejected(cause.message));
        }
        let variables = self.runnable_variables(outcomes);
        let validations = variables.iter().enumerate().map(|(position, (index, _))| {
            let (other_page, variable) = (
                format!("object.spec.page != {} && object.spec.onlyVariable != {index}", position / WARNINGS_PER_PAGE),
                format!("variables.v{index}"),
            );
            json!({"expression": format!("{other_page} || '#{index}#' == '' || [{variable}].size() == 0"),
                "message": format!("#{index}#"),
                "messageExpression": format!("{other_page} ? '' : {}", print(*index, &variable))})
        });
        self.cluster.create(POLICIES, &self.policy(&variables, validations.collect())).await?;
        let spec = json!({"policyName": self.name, "validationActions": ["Warn"]});
        self.cluster.create(BINDINGS, &json!({"metadata": {"name": self.name}, "spec": spec})).await
    }

    pub async fn evaluate(&self, outcomes: &mut Outcomes) -> Result<()> {
        let started = Instant::now();
        while self.submit(json!({"page": -2})).await?.warnings.is_empty() {
            ensure!(started.elapsed() < TIMEOUT, "the CRD and the policy {} did not take effect", self.name);
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        let causes = self.submit(json!({"probe": -2})).await?.causes;
        let messages: Vec<_> = causes.into_iter().map(|cause| cause.message).collect();
        for (index, text) in self.runnable_rules(outcomes) {
            let result = self.result(*index, &messages, "onlyRule").await?;
            // The cost of a loop over a map depends on its random order.
            if index % self.cost_sampling == 0 && matches!(result, Outcome::Value(_)) && !text.contains("(k, ") {
                outcomes.insert((*index, Aspect::RuleCost), Outcome::Cost(self.runtime_cost(*index).await?));
            }
            outcomes.insert((*index, Aspect::RuleResult), result);
        }
        for (page, variables) in self.runnable_variables(outcomes).chunks(WARNINGS_PER_PAGE).enumerate() {
            let warnings = self.submit(json!({"page": page})).await?.warnings;
            for (index, _) in variables {
                outcomes.insert((*index, Aspect::PolicyResult), self.result(*index, &warnings, "onlyVariable").await?);
            }
        }
        Ok(())
    }

    pub async fn uninstall(&self) -> Result<()> {
        self.cluster.delete(&format!("{CRDS}/{}.{GROUP}", self.name)).await?;
        self.cluster.delete(&format!("{POLICIES}/{}", self.name)).await?;
        self.cluster.delete(&format!("{BINDINGS}/{}", self.name)).await
    }

    async fn estimate(&self, outcomes: &mut Outcomes) -> Result<()> {
        let rules = self
            .expressions
            .iter()
            .map(|(_, text)| json!({"rule": format!("{ESTIMATE_PADDING} && [{text}].size() == 1")}));
        let schema = json!({"type": "array", "maxItems": 10, "items": self.schema(rules.collect())});
        let causes = self.cluster.dry_run(CRDS, &self.crd(schema)).await?.causes;
        for (position, (index, text)) in self.expressions.iter().enumerate() {
            let cause = causes.iter().find(|cause| {
                number_after(&cause.field, "validations[") == Some(position)
                    && !cause.message.contains("contributed to")
            });
            let message = &cause.with_context(|| format!("no verdict on {text}: {:?}", causes.first()))?.message;
            let outcome = match message.split_once("by factor of ").and_then(|(_, rest)| rest.split_once('x')) {
                Some((factor, _)) if factor.len() == "1.000000".len() => Outcome::Cost(factor[2..].parse()?),
                Some((factor, _)) => Outcome::Excess(factor.to_owned()),
                None => Outcome::Rejected(message.clone()),
            };
            outcomes.insert((*index, Aspect::RuleEstimate), outcome);
        }
        Ok(())
    }

    /// Finds an expression's message. If there is none, an expression has exhausted the request's budget, and the
    /// `selector` field runs this one alone.
    async fn result(&self, index: usize, messages: &[String], selector: &str) -> Result<Outcome> {
        if let Some(message) = messages.iter().find(|message| message.contains(&format!("#{index}#"))) {
            return Ok(Outcome::from_message(message));
        }
        let response = self.submit(json!({selector: index})).await?;
        let message = response.causes.first().map(|cause| &cause.message).or(response.warnings.first());
        Ok(Outcome::from_message(message.with_context(|| format!("no result for expression {index}"))?))
    }

    /// Finds the least budget with which a rule passes.
    async fn runtime_cost(&self, index: usize) -> Result<u64> {
        let (mut low, mut high) = (0, MAX_MEASURED_COST);
        while low < high {
            let budget = (low + high) / 2;
            let tail = vec![0; (MAX_MEASURED_COST - budget) as usize];
            if self.submit(json!({"probe": index, "tail": tail})).await?.code == 201 {
                high = budget;
            } else {
                low = budget + 1;
            }
        }
        Ok(low)
    }

    fn runnable_rules(&self, outcomes: &Outcomes) -> Vec<&(usize, String)> {
        let can_run =
            |index| matches!(outcomes[&(index, Aspect::RuleEstimate)], Outcome::Cost(..MAX_RUNNABLE_ESTIMATE));
        self.expressions.iter().filter(|(index, _)| can_run(*index)).collect()
    }

    fn runnable_variables(&self, outcomes: &Outcomes) -> Vec<&(usize, String)> {
        self.expressions.iter().filter(|(index, _)| !outcomes.contains_key(&(*index, Aspect::PolicyResult))).collect()
    }

    /// Submits the fixture's value with some fields replaced.
    async fn submit(&self, fields: Value) -> Result<Response> {
        let mut spec = self.fixture.value.clone();
        for (name, value) in fields.as_object().into_iter().flatten() {
            spec[name] = value.clone();
        }
        let object = json!({"apiVersion": format!("{GROUP}/v1"), "kind": self.name.to_uppercase(),
            "metadata": {"name": "a"}, "spec": spec});
        self.cluster.dry_run(&format!("/apis/{GROUP}/v1/{}", self.name), &object).await
    }

    fn schema(&self, rules: Vec<Value>) -> Value {
        json!({"type": "object", "properties": self.fixture.properties, "x-kubernetes-validations": rules})
    }

    fn crd(&self, spec: Value) -> Value {
        let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
        json!({"metadata": {"name": format!("{}.{GROUP}", self.name)}, "spec": {
            "group": GROUP, "scope": "Cluster", "names": {"plural": self.name, "kind": self.name.to_uppercase()},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}]}})
    }

    fn policy(&self, variables: &[&(usize, String)], mut validations: Vec<Value>) -> Value {
        let variables = variables.iter().map(
            |(index, text)| json!({"name": format!("v{index}"), "expression": text.replace("self", "object.spec")}),
        );
        // Its warning shows that the policy has taken effect.
        validations.push(json!({"expression": "object.spec.page != -2"}));
        // A wildcard spares the clusters the type checking for the policy's status.
        let rule = json!({"apiGroups": [GROUP], "apiVersions": ["*"], "operations": ["*"], "resources": [self.name]});
        json!({"metadata": {"name": self.name}, "spec": {"matchConstraints": {"resourceRules": [rule]},
            "variables": variables.collect::<Vec<_>>(), "validations": validations}})
    }
}

/// Returns a message expression that prints a type and a value. Within a list, a string's control characters are
/// escaped, but a double is rounded.
fn print(index: usize, text: &str) -> String {
    format!("'#{index}# <<%s %s>>'.format([{text}].map(r, [type(r), type(r) == double ? dyn(r) : dyn([r])])[0])")
}

fn number_after(text: &str, prefix: &str) -> Option<usize> {
    text.split_once(prefix)?.1.split(']').next()?.parse().ok()
}
