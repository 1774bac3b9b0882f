//! The values that the loads write: random bytes, or real values from a file.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};

/// Random values are cut from this many bytes, which is far more than the window of a compressor.
const POOL_BYTES: usize = 16 * 1024 * 1024;

/// A source of values. Each costs the client one copy.
#[derive(Clone)]
pub enum Values {
    Random { pool: Arc<[u8]>, bytes: Range<usize> },
    Real(Arc<[Vec<u8>]>),
}

impl Values {
    /// Incompressible values, with lengths in this range.
    pub fn random(bytes: Range<usize>) -> Self {
        let mut pool = vec![0; POOL_BYTES + bytes.end];
        fastrand::fill(&mut pool);
        Self::Random { pool: pool.into(), bytes }
    }

    /// Reads a file that has one value in base64 on each line.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let values = std::fs::read_to_string(path).map_err(Into::into).and_then(|text| Self::parse(&text));
        values.with_context(|| {
            format!("cannot read {}, which must have a value in base64 on each line", path.display())
        })
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let lines = text.lines().zip(1..).filter(|(line, _)| !line.is_empty());
        let values = lines
            .map(|(line, number)| BASE64_STANDARD.decode(line).with_context(|| format!("line {number}")));
        let mut values = values.collect::<anyhow::Result<Vec<_>>>()?;
        ensure!(!values.is_empty(), "it has no values");
        // A recording has runs of similar values. A short load must get a fair sample, and the same one each
        // time.
        fastrand::Rng::with_seed(0).shuffle(&mut values);
        Ok(Self::Real(values.into()))
    }

    /// The value for an operation or object with this number.
    pub fn get(&self, number: usize) -> &[u8] {
        match self {
            Self::Random { pool, bytes } => {
                &pool[fastrand::usize(..pool.len() - bytes.end)..][..fastrand::usize(bytes.clone())]
            }
            Self::Real(values) => &values[number % values.len()],
        }
    }

    pub fn mean_bytes(&self) -> usize {
        match self {
            Self::Random { bytes, .. } => bytes.start.midpoint(bytes.end - 1),
            Self::Real(values) => values.iter().map(Vec::len).sum::<usize>() / values.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn real_values_repeat_and_a_bad_line_is_named() {
        let values = Values::parse("YQ==\n\nYWJj\n").unwrap();
        assert_eq!((values.mean_bytes(), values.get(0)), (2, values.get(2)));
        assert_eq!(Values::parse("YQ==\n!\n").err().unwrap().to_string(), "line 2");
        assert!(Values::parse("\n").is_err());
    }
}
