//! The keys that have been renamed. Each is a module for `#[serde(flatten, with = "renamed::NAME")]`.
//!
//! Such a field is written under both names. It is read by the deprecated one, which every release sends.

macro_rules! renamed_key {
    ($module:ident, current = $current:literal, deprecated = $deprecated:literal) => {
        pub mod $module {
            use serde::{Deserialize, Deserializer, Serialize, Serializer};

            pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_map([($current, value), ($deprecated, value)])
            }

            pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
            where
                T: Deserialize<'de> + Default,
                D: Deserializer<'de>,
            {
                #[derive(Deserialize)]
                struct Field<T> {
                    #[serde(rename = $deprecated, default)]
                    value: T,
                }
                Ok(Field::<T>::deserialize(deserializer)?.value)
            }
        }
    };
}

renamed_key!(component, current = "component", deprecated = "part");
renamed_key!(event_rate_limit, current = "eventRateLimit", deprecated = "limitsEvents");
renamed_key!(last_error, current = "lastError", deprecated = "trouble");
renamed_key!(reachable, current = "reachable", deprecated = "heard");
renamed_key!(remaining, current = "remaining", deprecated = "left");
renamed_key!(stalled, current = "stalled", deprecated = "standingStill");
renamed_key!(user_authentication, current = "userAuthentication", deprecated = "knowsPeople");
