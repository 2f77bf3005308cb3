//! Resolves a container's user and groups from the pod spec or image config, using the image's passwd and group files.

use image::Root;

use super::{GroupsPolicy, UserSpec};

/// The size limit of the passwd and group files, enough for a hundred thousand entries.
pub(super) const MAX_FILE_BYTES: u64 = 10 << 20;
/// The kernel's `NGROUPS_MAX`.
const MAX_GROUPS: usize = 65536;
/// The API's own bound. Larger IDs wrap or are rejected by other layers (CVE-2024-40635).
const MAX_ID: i64 = i32::MAX as i64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    pub additional_gids: Vec<u32>,
    pub home: String,
}

/// An unknown or out-of-range user or group (`Unknown`), or a `runAsNonRoot` violation (`Root`).
#[derive(Debug, PartialEq, Eq)]
pub enum UserError {
    Unknown(String),
    Root(String),
}

impl From<String> for UserError {
    fn from(message: String) -> UserError {
        UserError::Unknown(message)
    }
}

/// Looks the user up inside a mounted root file system.
pub fn resolve(root: &Root, image_user: &str, spec: &UserSpec) -> Result<User, UserError> {
    let read = |path: &str| {
        let bytes = root.read(path, MAX_FILE_BYTES + 1).unwrap_or_default();
        if bytes.len() as u64 > MAX_FILE_BYTES {
            return Err(format!("the image's /{path} is larger than {} MiB", MAX_FILE_BYTES >> 20));
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    resolve_in(&read("etc/passwd")?, &read("etc/group")?, image_user, spec)
}

/// Looks the user up in the content of `/etc/passwd` and `/etc/group`.
pub fn resolve_in(passwd: &str, group: &str, image_user: &str, spec: &UserSpec) -> Result<User, UserError> {
    let (image_user, image_group) = match image_user.split_once(':') {
        Some((user, group)) => (user, Some(group).filter(|g| !g.is_empty())),
        None => (image_user, None),
    };
    let requested = match spec.uid {
        Some(uid) => IdOrName::Id(checked_id("runAsUser", uid)?),
        None if image_user.is_empty() => IdOrName::Id(0),
        None => parse(image_user)?,
    };
    let entry = passwd.lines().filter_map(Entry::parse).find(|e| match &requested {
        IdOrName::Id(uid) => e.id == i64::from(*uid),
        IdOrName::Name(name) => e.name == *name,
    });
    if spec.run_as_non_root {
        check_non_root(&requested, spec)?;
    }
    let uid = match (&requested, &entry) {
        (IdOrName::Id(uid), _) => *uid,
        (IdOrName::Name(name), Some(entry)) => checked_id(&format!("the id of user {name}"), entry.id)?,
        (IdOrName::Name(name), None) => {
            return Err(format!("unable to find user {name}: no matching entries in passwd file").into());
        }
    };
    let image_gid = match image_group.filter(|_| spec.uid.is_none() && spec.gid.is_none()).map(parse).transpose()? {
        Some(IdOrName::Id(gid)) => Some(gid),
        // containerd ignores this group, so an image that lacks it still runs there.
        Some(IdOrName::Name(name)) => {
            let entry = group.lines().filter_map(Entry::parse).find(|e| e.name == name);
            entry.map(|entry| checked_id(&format!("the id of group {name}"), entry.id)).transpose()?
        }
        None => None,
    };
    let gid = match (spec.gid, image_gid) {
        (Some(gid), _) => checked_id("runAsGroup", gid)?,
        (None, Some(gid)) => gid,
        (None, None) => match entry.as_ref().and_then(|e| Some((&e.name, e.primary_group?))) {
            Some((name, gid)) => checked_id(&format!("the group of user {name}"), gid)?,
            None => 0,
        },
    };
    let mut additional_gids = spec.supplemental_groups.clone();
    if let Some(entry) = entry.as_ref().filter(|_| spec.groups == GroupsPolicy::Merge) {
        let member = |line: &&str| line.rsplit(':').next().is_some_and(|m| m.split(',').any(|name| name == entry.name));
        // Skip groups with invalid IDs.
        let ids =
            group.lines().filter(member).filter_map(Entry::parse).filter_map(|e| checked_id("a group", e.id).ok());
        additional_gids.extend(ids);
    }
    additional_gids.push(gid);
    additional_gids.sort_unstable();
    additional_gids.dedup();
    if additional_gids.len() > MAX_GROUPS {
        let count = additional_gids.len();
        let sources = "supplementalGroups, fsGroup and the image's /etc/group";
        return Err(format!("{sources} give the user {count} groups; the kernel allows {MAX_GROUPS}").into());
    }
    Ok(User { uid, gid, additional_gids, home: home(entry) })
}

/// Returns a user's home directory from the content of `/etc/passwd`.
pub fn home_in(passwd: &str, uid: u32) -> String {
    home(passwd.lines().filter_map(Entry::parse).find(|entry| entry.id == i64::from(uid)))
}

fn home(entry: Option<Entry>) -> String {
    entry.map(|entry| entry.home).filter(|home| home.starts_with('/')).unwrap_or_else(|| "/".to_owned())
}

/// Checks `runAsNonRoot` by numeric ID only, as the kubelet does, since the image controls what a name maps to.
fn check_non_root(requested: &IdOrName, spec: &UserSpec) -> Result<(), UserError> {
    let refuse = |message: String| Err(UserError::Root(message));
    match requested {
        IdOrName::Id(0) if spec.uid.is_some() => refuse("container's runAsUser breaks non-root policy".to_owned()),
        IdOrName::Id(0) => refuse("container has runAsNonRoot and image will run as root".to_owned()),
        IdOrName::Id(_) => Ok(()),
        IdOrName::Name(name) => refuse(format!(
            "container has runAsNonRoot and image has non-numeric user ({name}), cannot verify user is non-root"
        )),
    }
}

enum IdOrName {
    Id(u32),
    Name(String),
}

fn parse(text: &str) -> Result<IdOrName, String> {
    // Signed values such as `-1` are names, and will not be found.
    if text.bytes().all(|b| b.is_ascii_digit()) {
        let number = text.parse::<i64>().map_err(|_| format!("user {text}: no such id can exist"))?;
        return Ok(IdOrName::Id(checked_id("user", number)?));
    }
    Ok(IdOrName::Name(text.to_owned()))
}

fn checked_id(field: &str, number: i64) -> Result<u32, String> {
    if (0..=MAX_ID).contains(&number) {
        return u32::try_from(number).map_err(|e| e.to_string());
    }
    Err(format!("{field} {number} is not between 0 and {MAX_ID}"))
}

/// A line of passwd (`name:x:uid:gid:..`) or group (`name:x:gid:members`).
struct Entry {
    name: String,
    /// Not yet range-checked.
    id: i64,
    primary_group: Option<i64>,
    home: String,
}

impl Entry {
    fn parse(line: &str) -> Option<Entry> {
        let mut fields = line.split(':');
        let name = fields.next()?.to_owned();
        let id = fields.nth(1)?.parse().ok()?;
        let primary_group = fields.next().and_then(|f| f.parse().ok());
        let home = fields.nth(1).unwrap_or_default().to_owned();
        Some(Entry { name, id, primary_group, home })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:101:102::/srv:/bin/false\nbroken\n\
                          max:x:4294967295:0::/:/bin/sh\nneg:x:-1:0::/:/bin/sh\nwords:x:one:0::/:/bin/sh\n\
                          maxgroup:x:7:4294967295::/:/bin/sh\nneggroup:x:8:-1::/:/bin/sh\n";
    const GROUP: &str = "root:x:0:\nweb:x:102:\nlogs:x:200:other,web\ndisk:x:6:webber\nmax:x:4294967295:web\n";

    #[test]
    fn resolves_users_from_image_files() {
        let spec = |uid: Option<i64>, gid: Option<i64>| UserSpec { uid, gid, ..Default::default() };
        for (image, spec, expected) in [
            ("", spec(None, None), (0, 0, vec![0])),
            ("web", spec(None, None), (101, 102, vec![102, 200])),
            ("web:logs", spec(None, None), (101, 200, vec![200])),
            ("web:ghosts", spec(None, None), (101, 102, vec![102, 200])),
            ("web:-1", spec(None, None), (101, 102, vec![102, 200])),
            ("1000", spec(None, None), (1000, 0, vec![0])),
            ("1000:1001", spec(None, None), (1000, 1001, vec![1001])),
            ("web", spec(Some(0), None), (0, 0, vec![0])),
            ("nobody-there", spec(Some(101), Some(7)), (101, 7, vec![7, 200])),
        ] {
            let resolved = resolve_in(PASSWD, GROUP, image, &spec).unwrap();
            assert_eq!((resolved.uid, resolved.gid, resolved.additional_gids), expected, "{image}");
        }
    }

    #[test]
    fn rejects_invalid_users() {
        let plain = UserSpec::default();
        // Values of the image's `USER`: unknown names, IDs out of range, and names whose entries have invalid IDs.
        for image in [
            "ghost",
            "2147483648",
            "4294967295",
            "4294967296",
            "99999999999999999999",
            "-1",
            "max",
            "neg",
            "words",
            "maxgroup",
            "neggroup",
            "web:max",
            "1:4294967295",
        ] {
            assert!(resolve_in(PASSWD, GROUP, image, &plain).is_err(), "{image}");
        }
        assert!(resolve_in(PASSWD, GROUP, "", &UserSpec { uid: Some(-1), ..Default::default() }).is_err());
    }

    #[test]
    fn run_as_non_root_requires_numeric_user() {
        let non_root = |uid: Option<i64>| UserSpec { uid, run_as_non_root: true, ..Default::default() };
        let by_name = "container has runAsNonRoot and image has non-numeric user (web), cannot verify user is non-root";
        for (image, uid, expected) in [
            ("101", None, None),
            ("web", Some(101), None),
            ("web", None, Some(by_name)),
            ("0", None, Some("container has runAsNonRoot and image will run as root")),
            ("", None, Some("container has runAsNonRoot and image will run as root")),
            ("101", Some(0), Some("container's runAsUser breaks non-root policy")),
        ] {
            let resolved = resolve_in(PASSWD, GROUP, image, &non_root(uid)).err();
            assert_eq!(resolved, expected.map(|m| UserError::Root(m.to_owned())), "{image} {uid:?}");
        }
    }

    #[test]
    fn honors_groups_policy_and_defaults_home() {
        let spec = |groups| UserSpec { gid: Some(777), supplemental_groups: vec![999], groups, ..Default::default() };
        for (groups, expected) in [(GroupsPolicy::Merge, vec![200, 777, 999]), (GroupsPolicy::Strict, vec![777, 999])] {
            let resolved = resolve_in(PASSWD, GROUP, "web", &spec(groups)).unwrap();
            assert_eq!((resolved.additional_gids, resolved.home.as_str()), (expected, "/srv"), "{groups:?}");
        }
        assert_eq!(resolve_in(PASSWD, GROUP, "5555", &UserSpec::default()).unwrap().home, "/");
    }

    #[test]
    fn keeps_all_groups_or_fails() {
        let group_count = |count: u32| {
            let spec = UserSpec { supplemental_groups: (0..count).collect(), ..Default::default() };
            resolve_in(PASSWD, GROUP, "", &spec).map(|user| user.additional_gids.len())
        };
        assert_eq!(group_count(65536), Ok(65536));
        assert!(matches!(group_count(65537), Err(UserError::Unknown(text)) if text.contains("65537 groups")));
    }

    #[test]
    fn rejects_an_oversized_group_file() {
        let image = tempfile::tempdir().unwrap();
        std::fs::create_dir(image.path().join("etc")).unwrap();
        std::fs::File::create(image.path().join("etc/group")).unwrap().set_len(MAX_FILE_BYTES + 1).unwrap();
        let error = resolve(&Root::open(image.path()).unwrap(), "", &UserSpec::default()).unwrap_err();
        assert_eq!(error, UserError::Unknown("the image's /etc/group is larger than 10 MiB".to_owned()));
    }
}
