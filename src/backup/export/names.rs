//! Decides which keys can be files. The rules are those of the strictest usual file system, so that a
//! directory that is exported on Linux can be checked out on a Mac.

use std::collections::HashMap;

use crate::error::directory::Unfit;

/// The entry that git keeps to itself, at any depth and in any case.
const GIT: &[u8] = b".git";

/// The folder that exists while an export changes the directory.
pub(super) const UNFINISHED: &str = ".aspen-unfinished";

/// The longest name of one file or folder on Linux and macOS.
const NAME_MAX_BYTES: usize = 255;

/// The longest path. macOS allows 1,024 bytes.
const PATH_MAX_BYTES: usize = 1_000;

/// Whether an entry of this name is neither read, changed nor deleted.
pub(super) fn is_reserved(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(GIT) || name.eq_ignore_ascii_case(UNFINISHED.as_bytes())
}

/// The files and folders that a set of keys needs, by their paths in lower case.
#[derive(Default)]
pub(super) struct Names(HashMap<Vec<u8>, Entry>);

struct Entry {
    path: Vec<u8>,
    is_folder: bool,
}

impl Names {
    /// Adds the file at `path`, which is a key without its prefix. Fails if it cannot exist beside the
    /// others.
    pub(super) fn add(&mut self, path: &[u8]) -> Result<(), Unfit> {
        for name in path.split(|byte| *byte == b'/') {
            match name {
                b"" => return Err(Unfit::EmptyName),
                b"." | b".." => return Err(Unfit::Dots),
                _ if name.contains(&0) => return Err(Unfit::ZeroByte),
                _ if is_reserved(name) => return Err(Unfit::Reserved),
                _ if name.len() > NAME_MAX_BYTES || path.len() > PATH_MAX_BYTES => {
                    return Err(Unfit::TooLong);
                }
                _ => {}
            }
        }
        let folders = (0..path.len()).filter(|end| path[*end] == b'/');
        for end in folders.chain([path.len()]) {
            let (own, is_folder) = (&path[..end], end < path.len());
            let known =
                self.0.entry(lower_case(own)).or_insert_with(|| Entry { path: own.to_vec(), is_folder });
            let other = || aspen_client::printable::bytes(&known.path);
            if known.path != own {
                return Err(Unfit::Case { other: other() });
            }
            if known.is_folder != is_folder {
                return Err(Unfit::FileAndFolder { other: other() });
            }
        }
        Ok(())
    }
}

fn lower_case(path: &[u8]) -> Vec<u8> {
    let mut lower = Vec::with_capacity(path.len());
    for chunk in path.utf8_chunks() {
        let text: String = chunk.valid().chars().flat_map(char::to_lowercase).collect();
        lower.extend(text.bytes().chain(chunk.invalid().iter().copied()));
    }
    lower
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::{Component, Path};

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn accepted_paths_stay_inside_and_apart_whatever_their_case() {
        let mut random = StdRng::seed_from_u64(1);
        let parts = ["a", "A", "ä", "Ä", "/", "/", ".", "..", ".Git"];
        let mut accepted_count = 0;
        for _ in 0..20_000 {
            let mut path = || -> String {
                (0..random.random_range(0..5)).map(|_| parts[random.random_range(0..parts.len())]).collect()
            };
            let paths = BTreeSet::from([path(), path()]);
            let mut names = Names::default();
            let is_accepted = paths.iter().all(|path| names.add(path.as_bytes()).is_ok());
            let is_plain = |path: &String| {
                let normal = |part: Component<'_>| matches!(part, Component::Normal(name) if name != ".Git");
                let rebuilt: Vec<_> =
                    Path::new(path).components().map(|it| it.as_os_str().to_str().unwrap()).collect();
                !path.is_empty() && Path::new(path).components().all(normal) && rebuilt.join("/") == *path
            };
            let (first, last) = (paths.first().unwrap(), paths.last().unwrap());
            let differing = first.split('/').zip(last.split('/')).find(|(one, other)| one != other);
            let are_apart = paths.len() == 1
                || differing.is_some_and(|(one, other)| one.to_lowercase() != other.to_lowercase());
            assert_eq!(is_accepted, paths.iter().all(is_plain) && are_apart, "{paths:?}");
            accepted_count += usize::from(is_accepted);
        }
        assert!(accepted_count > 1_000, "{accepted_count}");
    }
}
