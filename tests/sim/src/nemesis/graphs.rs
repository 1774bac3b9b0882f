//! Which nodes still reach each other while the network is partitioned: two groups, or a connected graph that
//! lacks some of its links.

use std::collections::BTreeSet;

use aspen_model::NodeId;

use crate::chance;

/// A direction in which messages pass, or are cut.
type Way = (NodeId, NodeId);

/// A partitioned network.
pub struct Partition {
    /// Its shape in a few words, with the nodes in order.
    pub name: String,
    /// The directions in which nothing passes.
    pub cuts: Vec<Way>,
}

/// The directions that are left between some nodes.
type Shape = fn(&[NodeId]) -> BTreeSet<Way>;

/// The shapes of a partitioned network.
const SHAPES: [(&str, Shape); 7] = [
    ("two groups", groups),
    ("two groups with a node in common", bridge),
    ("a star around the first", star),
    ("a line", line),
    ("a ring", ring),
    ("a line, and some directions more", line_and_more),
    ("all but some directions", most),
];

/// Draws a partition of these nodes.
pub fn draw(nodes: Vec<NodeId>) -> Partition {
    let nodes = shuffled(nodes);
    let (shape, links) = chance::one_of(&SHAPES);
    let links = links(&nodes);
    let cuts = all_ways(&nodes).filter(|way| !links.contains(way)).collect();
    Partition { name: format!("{shape}: {nodes:?}"), cuts }
}

/// The nodes that one node reaches in both directions, itself included.
pub fn neighbours(node: NodeId, nodes: &BTreeSet<NodeId>, cuts: &[Way]) -> BTreeSet<NodeId> {
    let is_cut = |other: &NodeId| cuts.contains(&(node, *other)) || cuts.contains(&(*other, node));
    nodes.iter().copied().filter(|other| !is_cut(other)).collect()
}

fn shuffled(mut nodes: Vec<NodeId>) -> Vec<NodeId> {
    let mut shuffled = Vec::new();
    while !nodes.is_empty() {
        let next = chance::between(0, nodes.len() as u64);
        shuffled.push(nodes.swap_remove(usize::try_from(next).expect("an index fits")));
    }
    shuffled
}

fn all_ways(nodes: &[NodeId]) -> impl Iterator<Item = Way> {
    let others = move |from: &NodeId| {
        let from = *from;
        nodes.iter().filter(move |to| **to != from).map(move |to| (from, *to))
    };
    nodes.iter().flat_map(others)
}

/// Both directions between two nodes.
fn both((one, other): (NodeId, NodeId)) -> [Way; 2] {
    [(one, other), (other, one)]
}

/// Where to divide the nodes: no part is empty, if there are two of them.
fn middle(nodes: &[NodeId]) -> usize {
    usize::try_from(chance::between(1, nodes.len() as u64)).expect("an index fits").min(nodes.len())
}

fn groups(nodes: &[NodeId]) -> BTreeSet<Way> {
    let (one, other) = nodes.split_at(middle(nodes));
    all_ways(one).chain(all_ways(other)).collect()
}

fn bridge(nodes: &[NodeId]) -> BTreeSet<Way> {
    let middle = middle(nodes);
    let (one, other) = (&nodes[..middle], &nodes[middle.saturating_sub(1)..]);
    all_ways(one).chain(all_ways(other)).collect()
}

fn star(nodes: &[NodeId]) -> BTreeSet<Way> {
    nodes.iter().skip(1).flat_map(|leaf| both((nodes[0], *leaf))).collect()
}

fn line(nodes: &[NodeId]) -> BTreeSet<Way> {
    nodes.windows(2).flat_map(|pair| both((pair[0], pair[1]))).collect()
}

fn ring(nodes: &[NodeId]) -> BTreeSet<Way> {
    let ends = nodes.first().copied().zip(nodes.last().copied());
    line(nodes).into_iter().chain(ends.into_iter().flat_map(both)).collect()
}

fn line_and_more(nodes: &[NodeId]) -> BTreeSet<Way> {
    let more = all_ways(nodes).filter(|_| chance::happens(0.3));
    line(nodes).into_iter().chain(more).collect()
}

fn most(nodes: &[NodeId]) -> BTreeSet<Way> {
    all_ways(nodes).filter(|_| chance::happens(0.7)).collect()
}
