//! Flags of `temporal server start-dev` that have no effect here. They are accepted, so that existing scripts work, and
//! cause a warning.

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};

enum Takes {
    Value,
    /// A boolean flag, given bare or with `=true` or `=false`.
    Nothing,
}

use Takes::{Nothing, Value};

const CLIENT: &str = "it configures clients";
const FLAGS: [(&str, Takes, &str); 16] = [
    ("sqlite-pragma", Value, "there is no SQLite"),
    ("ui-asset-path", Value, "the web UI is built in"),
    ("ui-disable-news-fetch", Nothing, "the web UI shows no news"),
    ("log-config", Nothing, "see `everstep config docs` instead"),
    ("output", Value, "the output is text"),
    ("color", Value, "the log is coloured only in a terminal"),
    ("time-format", Value, "no times are printed"),
    ("no-json-shorthand-payloads", Nothing, "no payloads are printed"),
    ("command-timeout", Value, "the server runs until it is stopped"),
    ("client-connect-timeout", Value, CLIENT),
    ("env", Value, CLIENT),
    ("env-file", Value, CLIENT),
    ("config-file", Value, CLIENT),
    ("profile", Value, CLIENT),
    ("disable-config-file", Nothing, CLIENT),
    ("disable-config-env", Nothing, CLIENT),
];

/// One warning for each ignored flag on the command line.
pub(super) struct Ignored {
    pub warnings: Vec<String>,
}

impl clap::Args for Ignored {
    fn augment_args(command: Command) -> Command {
        command.args(FLAGS.iter().map(|(name, takes, why)| {
            let flag = Arg::new(*name).long(*name).help(format!("No effect: {why}")).action(ArgAction::Append);
            let flag = flag.help_heading("Flags of `temporal server start-dev` without effect");
            let flag = if *name == "output" { flag.short('o') } else { flag };
            match takes {
                Value => flag.value_name("VALUE"),
                Nothing => flag.value_name("BOOL").num_args(0..=1).require_equals(true).default_missing_value("true"),
            }
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for Ignored {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = FLAGS.iter().filter(|(name, ..)| matches.value_source(name) == Some(ValueSource::CommandLine));
        Ok(Self { warnings: given.map(|(name, _, why)| format!("--{name} has no effect here: {why}")).collect() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    #[test]
    fn each_flag_given_causes_one_warning() {
        let line = ["x", "--log-config=false", "--sqlite-pragma", "a=b", "--sqlite-pragma=c=d", "--disable-config-env"];
        let matches = Ignored::augment_args(Command::new("x")).try_get_matches_from(line).expect("they are taken");
        let ignored = Ignored::from_arg_matches(&matches).expect("they are taken");
        let names: Vec<_> = ignored.warnings.iter().filter_map(|warning| warning.split(' ').next()).collect();
        assert_eq!(names, ["--sqlite-pragma", "--log-config", "--disable-config-env"]);
    }
}
