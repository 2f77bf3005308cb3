//! Gives a `backup` command the repository settings of this machine's service, if it lacks its own.

use std::{ffi::OsString, path::Path};

use backup::Location;
use clap::{Args, Command, error::ErrorKind, parser::ValueSource};

use super::{
    config_file::ConfigFiles,
    overlay,
    schema::Schema,
    setting::{Report, Setting, Source},
};
use crate::cli::{flags::repository::S3Args, help};

/// The number of words in `minik8s backup ACTION`.
const COMMAND_WORDS: usize = 3;

/// Returns `args` with the settings of `config` that they and the environment lack. The passphrase and the S3 keys of
/// the service are used only for its own repository.
pub fn complete(args: &[OsString], config: &Path, report: &mut Report) -> Result<Vec<OsString>, clap::Error> {
    let lenient = help::command().mut_subcommand("backup", |backup| {
        backup.mut_subcommands(|action| action.mut_args(|flag| flag.required(false)))
    });
    let matches = lenient.try_get_matches_from(args).ok();
    let Some((_, given)) = matches.as_ref().and_then(|it| it.subcommand_matches("backup")?.subcommand()) else {
        return Ok(args.to_vec());
    };
    let is_given =
        |flag: &str| given.value_source(&flag.replace('-', "_")).is_some_and(|it| it != ValueSource::DefaultValue);
    if is_given("repository") && is_given("passphrase-file") {
        return Ok(args.to_vec());
    }
    let files = ConfigFiles::load(config, input::read(config));
    if files.is_permission_denied() {
        let message =
            format!("cannot read {}: use sudo, or give --repository and --passphrase-file\n", config.display());
        return Err(clap::Error::raw(ErrorKind::MissingRequiredArgument, message));
    }
    let schema = Schema::of("server");
    // Problems in the files are for the server to report.
    let configured = files.settings(&schema, &mut Report::default());
    // Not every action has this flag.
    let data_dir = given.try_get_raw("data_dir").ok().flatten().and_then(|mut values| values.next());
    let chosen = data_dir.filter(|_| is_given("data-dir")).map(|data_dir| {
        let mut settings = configured.clone();
        settings.merge(Setting::new("data-dir", data_dir, "--data-dir", Source::CommandLine));
        overlay::effective(&schema, settings)
    });
    let settings = chosen
        .filter(|settings| settings.get("backup-repository").is_some())
        .unwrap_or_else(|| overlay::effective(&schema, configured));
    let Some(repository) = settings.get("backup-repository") else { return Ok(args.to_vec()) };
    let is_wanted = |own: &String| {
        given.get_one::<Location>("repository").is_none_or(|wanted| own.parse::<Location>().as_ref() == Ok(wanted))
    };
    let Some(own) = repository.texts().pop().filter(is_wanted) else { return Ok(args.to_vec()) };
    let s3_flags = S3Args::augment_args(Command::new("s3"));
    let is_s3_flag = |name: &str| s3_flags.get_arguments().any(|flag| flag.get_long() == Some(name));
    let arguments = |setting: &Setting| match setting.name.strip_prefix("backup-") {
        Some(flag @ ("repository" | "passphrase-file")) if !is_given(flag) => {
            Vec::from_iter(setting.texts().pop().map(|value| OsString::from(format!("--{flag}={value}"))))
        }
        None if is_s3_flag(&setting.name) && !is_given(&setting.name) => schema.arguments(setting),
        _ => Vec::new(),
    };
    report.note(repository.origin(), &format!("using the backup repository {own}"));
    let (command, flags) = args.split_at(COMMAND_WORDS);
    Ok(command.iter().cloned().chain(settings.0.iter().flat_map(arguments)).chain(flags.iter().cloned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_fills_in_only_what_is_missing_for_its_own_repository() {
        let config = tempfile::NamedTempFile::new().expect("a file");
        let text = "backup-repository: s3://b\nbackup-passphrase-file: /p\nbackup-keep: 3\ns3-region: r\n";
        std::fs::write(&config, text).expect("written");
        for (given, expected) in [
            ("", "--repository=s3://b --passphrase-file=/p --s3-region=r"),
            ("--s3-region x", "--repository=s3://b --passphrase-file=/p --s3-region x"),
            ("--repository s3://b/", "--passphrase-file=/p --s3-region=r --repository s3://b/"),
            ("--repository s3://other", "--repository s3://other"),
            ("--repository s3://b --passphrase-file p", "--repository s3://b --passphrase-file p"),
        ] {
            let args = Vec::from_iter(format!("minik8s backup ls {given}").split_whitespace().map(OsString::from));
            let completed = complete(&args, config.path(), &mut Report::default()).expect(given);
            assert_eq!(completed[COMMAND_WORDS..].join(std::ffi::OsStr::new(" ")), *expected);
        }
    }
}
