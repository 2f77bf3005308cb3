//! Upgrades three servers of 0.3.0, which have only their own flags, and rolls them back, one at a time. After each
//! step, every server must enforce at least what it did before.

use std::{ffi::OsString, fs, path::Path};

use anyhow::{Context, Result, ensure};
use e2e::{
    control_plane::{ControlPlane, Server},
    restrictions::{
        self,
        Restriction::{self, Admission, Audit, Authentication, Authorization, Encryption},
        check_enforced, check_not_enforced,
    },
};

/// What each server must enforce.
type Expected = [&'static [Restriction]; 3];

const EQUAL: Expected = [&Restriction::ALL; 3];
/// All encrypt, because each server's store also has what the others write.
const DIFFERING: Expected =
    [&[Encryption, Admission, Authorization], &[Encryption, Authentication], &[Encryption, Admission, Audit]];
/// The exit code with which `upgrade-check` refuses.
const REFUSAL_CODE: i32 = 78;

pub fn run(from: &Path, to: &Path) -> Result<()> {
    ControlPlane::run("settings-equal", |plane| with_equal_flags(plane, from, to)).context("with equal flags")?;
    ControlPlane::run("settings-differ", |plane| with_differing_flags(plane, from, to))
        .context("with differing flags")?;
    println!("ok: with equal and with differing flags, no upgrade or rollback lifts a restriction");
    Ok(())
}

fn with_equal_flags(plane: &mut ControlPlane, from: &Path, to: &Path) -> Result<()> {
    start(plane, from, EQUAL)?;
    upgrade(plane, to, EQUAL, &[])?;
    let status = plane.servers[0].wait_for_settings()?;
    for name in Restriction::ALL.map(Restriction::setting) {
        ensure!(status["settings"].get(name).is_some(), "{name} is not adopted: {status}");
    }
    restart(plane, 2, from, EQUAL)?;
    let refusal = String::from_utf8(plane.servers[0].output("settings set snapshot-keep=9")?.stderr)?;
    ensure!(refusal.contains("runs a release that would not enforce the change"), "{refusal}");
    restart(plane, 2, to, EQUAL)?;
    roll_back(plane, from, EQUAL)?;
    upgrade(plane, to, EQUAL, &[])
}

fn with_differing_flags(plane: &mut ControlPlane, from: &Path, to: &Path) -> Result<()> {
    // In the order of their settings' names.
    let undecided = [Admission, Authentication, Audit, Authorization];
    start(plane, from, DIFFERING)?;
    check_not_enforced(&plane.servers[1], &[Admission, Authorization])?;
    upgrade(plane, to, DIFFERING, &undecided)?;
    check_not_enforced(&plane.servers[1], &[Admission, Authorization])?;
    let status = String::from_utf8(plane.servers[0].output("status")?.stdout)?;
    ensure!(status.contains("ERROR: The servers differ in"), "{status}");
    roll_back(plane, from, DIFFERING)?;
    upgrade(plane, to, DIFFERING, &undecided)?;

    // From here on, each server enforces more than its own flags say.
    plane.servers[0].run(&restrictions::set_command(&undecided, plane.dir()))?;
    check_all(plane, EQUAL)?;
    plane.servers[0].wait_for_settings()?;
    plane.servers.iter().try_for_each(install_drop_in)?;
    roll_back(plane, from, EQUAL)?;
    upgrade(plane, to, EQUAL, &[])
}

fn start(plane: &mut ControlPlane, binary: &Path, expected: Expected) -> Result<()> {
    restrictions::write_files(plane.dir())?;
    let configs = expected.map(|own| restrictions::config(own, plane.dir()));
    plane.start(binary, &configs)?;
    check_all(plane, expected).context("before the upgrade")
}

fn upgrade(plane: &mut ControlPlane, binary: &Path, expected: Expected, undecided: &[Restriction]) -> Result<()> {
    for index in 0..plane.servers.len() {
        restart(plane, index, binary, expected).with_context(|| format!("after the upgrade of server {index}"))?;
    }
    let status = plane.servers[2].wait_for_settings()?;
    let found = status["undecided"].as_object().context("the settings have no key `undecided`")?;
    ensure!(found.keys().eq(undecided.iter().map(|it| it.setting())), "other settings are undecided: {status}");
    check_all(plane, expected).context("after the adoption")
}

fn roll_back(plane: &mut ControlPlane, binary: &Path, expected: Expected) -> Result<()> {
    for index in 0..plane.servers.len() {
        let refusal = rollback_refusal(&plane.servers[index])?;
        ensure!(refusal.is_none(), "server {index} refuses the rollback: {refusal:?}");
        restart(plane, index, binary, expected).with_context(|| format!("after the rollback of server {index}"))?;
    }
    Ok(())
}

fn restart(plane: &mut ControlPlane, index: usize, binary: &Path, expected: Expected) -> Result<()> {
    let server = &mut plane.servers[index];
    server.stop()?;
    binary.clone_into(&mut server.binary);
    // Without waiting until it is ready, so that its first responses count too.
    server.spawn()?;
    check_enforced(server, expected[index])?;
    check_all(plane, expected)
}

fn check_all(plane: &ControlPlane, expected: Expected) -> Result<()> {
    plane.servers.iter().zip(expected).try_for_each(|(server, restrictions)| check_enforced(server, restrictions))
}

/// Follows the advice with which a server must refuse a rollback while its config files lack a setting.
fn install_drop_in(server: &Server) -> Result<()> {
    let refusal = rollback_refusal(server)?.with_context(|| format!("{} would lose settings", server.name))?;
    let drop_in = refusal.split(' ').skip_while(|word| *word != "copy").nth(1);
    let drop_in = Path::new(drop_in.with_context(|| format!("no drop-in is named: {refusal}"))?);
    let dir = server.config_file().with_extension("yaml.d");
    fs::create_dir(&dir)?;
    fs::copy(drop_in, dir.join(drop_in.file_name().context("the drop-in has no name")?))?;
    Ok(())
}

/// Runs the check that a server runs for `minik8s upgrade --rollback`.
fn rollback_refusal(server: &Server) -> Result<Option<String>> {
    let mut arguments = vec![OsString::from("minik8s")];
    arguments.extend(server.arguments().into_iter().map(OsString::from));
    let input = server.data_dir.with_extension("json");
    fs::write(&input, serde_json::to_vec(&arguments)?)?;
    let output = server.command()?.args(["upgrade-check", "rollback"]).stdin(fs::File::open(&input)?).output()?;
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.code() == Some(REFUSAL_CODE) {
        return Ok(Some(message));
    }
    ensure!(output.status.success(), "upgrade-check: {}: {message}", output.status);
    Ok(None)
}
