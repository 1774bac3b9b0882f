//! A node that bootstraps a cluster by itself. `entry` has the other ways.

pub(crate) mod auto;
