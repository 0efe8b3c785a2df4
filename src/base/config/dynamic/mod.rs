//! Translates Temporal's dynamic configuration keys, which are case-insensitive, into Everstep's settings.

mod keys;

use serde_json::Value;

use self::keys::{BURST_RATIO, FAMILIES};
pub use self::keys::{KEYS, Rule};
use super::{Config, duration};

/// What a key's value means to Everstep.
#[derive(Debug, PartialEq)]
pub enum Meaning {
    /// Everstep's keys with their values, and how the effect differs from Temporal's.
    Sets(Vec<(String, Value)>, Option<String>),
    NotNeeded(String),
    /// Holds what follows from that.
    NotSupported(String),
}

fn rule(name: &str) -> Option<&'static Rule> {
    KEYS.iter().find(|key| key.name.eq_ignore_ascii_case(name)).map(|key| &key.rule)
}

/// Returns the setting that stands for one of Temporal's keys.
pub fn counterpart(name: &str) -> Option<&'static str> {
    if let Rule::Sets(ours) = rule(name)? { Some(ours) } else { None }
}

/// Splits `key=json`.
pub fn parse(argument: &str) -> Result<(String, Value), String> {
    let (name, text) = argument.split_once('=').ok_or_else(|| format!("`{argument}` is not KEY=JSON"))?;
    let value = serde_json::from_str(text).map_err(|error| format!("the value of {name} is not JSON: {error}"))?;
    Ok((name.into(), value))
}

/// Applies one of Temporal's dynamic configuration keys. Returns a warning to log if the key is unknown or its value
/// cannot be honoured exactly.
pub fn apply(config: &mut Config, name: &str, value: &Value) -> anyhow::Result<Option<String>> {
    let named = |error| anyhow::anyhow!("{name}: {error}");
    Ok(match translate(name, value).map_err(named)? {
        Meaning::Sets(all, difference) => {
            all.iter().try_for_each(|(ours, value)| set(config, ours, value)).map_err(named)?;
            difference.map(|how| format!("dynamic configuration {name}={value} {how}"))
        }
        Meaning::NotNeeded(_) => None,
        Meaning::NotSupported(follows) => Some(format!("dynamic configuration {name} has no effect: {follows}")),
    })
}

/// Fails if the value has the wrong type.
pub fn translate(name: &str, value: &Value) -> Result<Meaning, String> {
    use Meaning::{NotNeeded, NotSupported};
    Ok(match rule(name) {
        Some(Rule::Sets(ours)) => one(ours, value)?,
        Some(Rule::Retries(kind)) => retries(kind, value)?,
        Some(Rule::Always(fixed)) if truth(value) == Some(*fixed) => NotNeeded(format!("it is always {fixed}")),
        Some(Rule::Always(fixed)) => NotSupported(format!("it is always {fixed}")),
        Some(Rule::Nothing(why)) => NotNeeded((*why).into()),
        Some(Rule::OnlyOff(_)) if truth(value) == Some(false) || *value == 0 || *value == "disabled" => {
            NotNeeded("it is always off".into())
        }
        Some(Rule::Unsupported(follows) | Rule::OnlyOff(follows)) => NotSupported((*follows).into()),
        None => match FAMILIES.iter().find(|(part, _)| name.to_lowercase().contains(part)) {
            Some((_, why)) => NotNeeded((*why).into()),
            None => NotSupported("it is unknown, so Everstep behaves as if it were not set".into()),
        },
    })
}

fn one(ours: &str, value: &Value) -> Result<Meaning, String> {
    if let Some(ratio) = value.as_f64().filter(|ratio| ours == BURST_RATIO && *ratio > 0.0 && ratio.fract() != 0.0) {
        let whole = ratio.ceil() as u64;
        return Ok(Meaning::Sets(vec![(ours.into(), whole.into())], Some(format!("is rounded up to {whole}"))));
    }
    let (mut value, mut config) = (converted(ours, value)?, Config::default());
    if ours.starts_with("limits.pending_") && value.as_i64().is_some_and(i64::is_negative) {
        value = 0.into();
    }
    set(&mut config, ours, &value)?;
    let (id_bytes, is_id) = (Config::default().limits.workflow_id_bytes, ours == "limits.workflow_id_bytes");
    if is_id && config.limits.workflow_id_bytes < id_bytes {
        return Ok(Meaning::NotNeeded(format!("ids of up to {id_bytes} bytes are always accepted")));
    }
    if let Err(why) = config.limits.check_bounds().and(config.defaults.check_bounds()) {
        return Ok(Meaning::NotSupported(format!("{why}, so the setting keeps its value")));
    }
    let difference =
        is_id.then(|| format!("applies to workflow ids; other ids and names have at most {id_bytes} bytes"));
    Ok(Meaning::Sets(vec![(ours.into(), value)], difference))
}

/// A field that a policy leaves out has Temporal's default, even if a wider scope sets it.
fn retries(kind: &str, policy: &Value) -> Result<Meaning, String> {
    const FIELDS: [(&str, &str); 4] = [
        ("InitialIntervalInSeconds", "initial_interval"),
        ("BackoffCoefficient", "backoff_coefficient"),
        ("MaximumIntervalCoefficient", "maximum_interval_factor"),
        ("MaximumAttempts", "maximum_attempts"),
    ];
    let mut given = Vec::from_iter(policy.as_object().ok_or_else(|| format!("{policy} is not a map"))?);
    let (mut all, mut config) = (Vec::new(), Config::default());
    for (theirs, field) in FIELDS {
        let ours = format!("defaults.{kind}_retry_{field}");
        let is_it =
            |name: &str| [theirs, theirs.trim_end_matches("InSeconds")].iter().any(|it| it.eq_ignore_ascii_case(name));
        let value = match given.extract_if(.., |(name, _)| is_it(name)).last() {
            Some((name, value)) => converted(&ours, value).map_err(|error| format!("{name}: {error}"))?,
            None => default_of(&ours),
        };
        set(&mut config, &ours, &value)?;
        all.push((ours, value));
    }
    if let Err(why) = config.defaults.check_bounds() {
        return Ok(Meaning::NotSupported(format!("{why}, so the policy keeps its values")));
    }
    Ok(Meaning::Sets(all, given.first().map(|(name, _)| format!("has the unknown field {name:?}, which is ignored"))))
}

fn pointer(key: &str) -> String {
    format!("/{}", key.replace('.', "/"))
}

fn default_of(key: &str) -> Value {
    serde_json::json!(Config::default()).pointer(&pointer(key)).cloned().unwrap_or_default()
}

/// Sets one of Everstep's keys, `section.name`.
fn set(config: &mut Config, key: &str, value: &Value) -> Result<(), String> {
    let mut whole = serde_json::to_value(&*config).map_err(|error| error.to_string())?;
    whole.pointer_mut(&pointer(key)).ok_or_else(|| format!("there is no {key}"))?.clone_from(value);
    *config = serde_json::from_value(whole).map_err(|_| format!("{value} is not a valid value"))?;
    Ok(())
}

/// Returns a translated value as a node's file has it.
pub fn in_file(key: &str, value: &Value) -> Result<String, String> {
    let mut config = Config::default();
    set(&mut config, key, value)?;
    let written = toml::Value::try_from(&config).map_err(|error| error.to_string())?;
    Ok(key.split('.').try_fold(&written, toml::Value::get).map_or_else(|| value.to_string(), ToString::to_string))
}

fn truth(value: &Value) -> Option<bool> {
    value.as_bool().or_else(|| value.as_str()?.to_lowercase().parse().ok())
}

/// Converts a value to the type of a setting. Temporal writes durations in Go's notation, or as a number of seconds.
fn converted(key: &str, new: &Value) -> Result<Value, String> {
    match default_of(key) {
        Value::Bool(_) => truth(new).map(Value::from).ok_or_else(|| format!("{new} is neither true nor false")),
        Value::Array(_) if !new.is_array() => Err(format!("{new} is not a list")),
        Value::String(_) => {
            let text = new.as_str().map_or_else(|| new.to_string(), String::from);
            duration::parse_argument(&text).map(|time| duration::format(time).into())
        }
        Value::Number(old) if old.is_f64() => {
            new.as_f64().map(Value::from).ok_or_else(|| format!("{new} is not a number"))
        }
        Value::Number(_) => {
            let whole = new.as_f64().filter(|float| float.fract() == 0.0).map(|float| float as i64);
            new.as_i64().or(whole).map(Value::from).ok_or_else(|| format!("{new} is not a whole number"))
        }
        _ => Ok(new.clone()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;
    use crate::config::AllowedAddress;

    fn applied(argument: &str) -> (Config, Option<String>) {
        let mut config = Config::default();
        let (name, value) = parse(argument).expect(argument);
        let warning = apply(&mut config, &name, &value).expect(argument);
        (config, warning)
    }

    #[test]
    fn keys_of_the_test_suites_take_effect() {
        assert_eq!(applied("history.workflowIdReuseMinimalInterval=\"0s\"").0.limits.run_gap_min, Duration::ZERO);
        assert_eq!(applied("limit.historyCount.suggestContinueAsNew=50").0.limits.suggest_continue_events, 50);
        assert!(!applied("system.enablecrossnamespacecommands=false").0.features.cross_namespace_commands);
        assert_eq!(applied("matching.longPollExpirationInterval=5").0.frontend.poll_timeout, Duration::from_secs(5));
        assert_eq!(applied("frontend.rps=5e3").0.frontend.requests_per_second, 5000);
        let addresses = "component.callbacks.allowedAddresses=[{\"Pattern\":\"*\",\"AllowInsecure\":true}]";
        let allowed = AllowedAddress { pattern: "*".into(), allow_insecure: true };
        assert_eq!(applied(addresses).0.callbacks.allowed_addresses, [allowed]);
    }

    #[test]
    fn keys_that_change_behaviour_take_effect() {
        let policy = r#"history.defaultActivityRetryPolicy={"InitialIntervalInSeconds":3,"MaximumAttempts":5}"#;
        let defaults = applied(policy).0.defaults;
        assert_eq!(
            (defaults.activity_retry_initial_interval.as_secs(), defaults.activity_retry_maximum_attempts),
            (3, 5)
        );
        assert_eq!(applied("limit.maxIDLength=2000").0.limits.workflow_id_bytes, 2000);
        assert_eq!(applied("limit.maxIDLength=255"), (Config::default(), None));
        assert!(applied("limit.maxIDLength=9000").1.is_some_and(|text| text.contains("4000 or less")));
    }

    #[test]
    fn advice_for_the_file_is_valid_there() {
        let (key, value) =
            ("callbacks.allowed_addresses", serde_json::json!([{ "Pattern": "*", "AllowInsecure": true }]));
        let line = format!("{key} = {}", in_file(key, &value).expect("a valid value"));
        assert!(Config::parse(&line).expect(&line).callbacks.allowed_addresses[0].allow_insecure);
    }

    #[test]
    fn a_fraction_as_the_burst_ratio_is_rounded_up() {
        let (config, warning) = applied("frontend.namespaceBurstRatio=2.5");
        assert_eq!(config.frontend.namespace_burst_ratio, 3);
        assert!(warning.is_some_and(|text| text.ends_with("is rounded up to 3")));
        assert_eq!(applied("frontend.namespaceBurstRatio=4.0").1, None);
    }

    #[test]
    fn a_key_without_effect_gives_a_warning() {
        assert!(applied("frontend.somethingNew=1").1.is_some_and(|text| text.contains("frontend.somethingNew")));
        assert!(applied("frontend.enableExecuteMultiOperation=false").1.is_some());
        assert_eq!(applied("frontend.enableExecuteMultiOperation=true").1, None);
    }

    #[test]
    fn wrong_values_are_refused() {
        for argument in
            ["limit.blobSize.error=-1", "limit.blobSize.error=\"x\"", "frontend.rps=1.5", "history.maxTotalUpdates=[]"]
        {
            let (name, value) = parse(argument).expect(argument);
            assert!(apply(&mut Config::default(), &name, &value).is_err(), "{argument}");
        }
        assert!(parse("a").is_err());
        assert!(parse("a=b").is_err());
    }

    #[test]
    fn keys_are_unique_and_map_to_documented_settings() {
        let documented: BTreeSet<_> = crate::config::document::texts().map(|(name, _)| name).collect();
        let mut seen = BTreeSet::new();
        for key in KEYS {
            assert!(seen.insert(key.name.to_lowercase()), "{}", key.name);
            if let Rule::Sets(ours) = key.rule {
                assert!(documented.contains(ours), "{ours}");
                let value = match ours {
                    "callbacks.allowed_addresses" | "frontend.http_allowed_hosts" => Value::Array(Vec::new()),
                    "nexus.callback_url" => Value::from("https://example.com/nexus/callback"),
                    flag if flag.starts_with("features.") || flag == "nexus.system_callback_url" => Value::Bool(true),
                    _ => Value::from(7),
                };
                assert_eq!(translate(key.name, &value).err(), None, "{ours}");
            }
        }
    }
}
