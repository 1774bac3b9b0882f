// The first page: the members, their connections, and the activity of the whole cluster.

import { activityPlots } from "./activity.js";
import { diagram, pathLabel } from "./diagram.js";
import { doctorNotice } from "./doctor.js";
import { h, update } from "./dom.js";
import { count, dateTime, duration, named, plural, size, words } from "./format.js";
import { aspenCommand, badge, card, cardTitle, code, empty, heading, muted, table } from "./widgets.js";

export function clusterPage({ signal, onCluster }) {
  const [id, health, figures] = [h("span", {}, "Loading…"), h("span"), h("dl", { class: "figures" })];
  const [picture, list] = [h("section", { class: "card topology" }, empty("Loading…")), card()];
  const [activity, doctor] = [activityPlots(signal), doctorNotice()];
  onCluster((cluster) => {
    const members = cluster.members.map((member) => shownMember(cluster, member));
    update(id, cluster.cluster_id && code(cluster.cluster_id));
    update(health, healthBadge(cluster, members));
    update(figures, summary(cluster, members).map(([name, value]) =>
      h("div", { class: "card" }, h("dt", {}, name), h("dd", {}, value))));
    update(picture, cardTitle("Topology"), members.length ? diagram(members) : empty("There are no members yet."));
    update(list, cardTitle("Members"), table(
      ["Node", "State", "Lag", "Data", "Disk", "Connections", "Version"],
      members.map(memberRow),
      `This node is not in a cluster yet. To bootstrap one, run \`${aspenCommand("init")}\`.`,
    ));
    activity.refresh(members);
    // The Hiqlite backend has no reports to diagnose.
    if (cluster.nodes?.length) doctor.refresh();
  });
  const overview = h("div", { class: "overview" }, picture, activity.view);
  return [heading("Cluster", id, health), doctor.view, figures, overview, list];
}

function shownMember(cluster, member) {
  const shown = { ...member, ...cluster.nodes?.find((node) => node.node_id === member.node_id) };
  // A node remembers its last leader until another one is elected.
  if (cluster.state === "no_leader" && shown.role === "leader" && !shown.report) shown.role = "follower";
  // Two later releases also report 0.1.0: see src/model/release.rs.
  if (cluster.cluster_version && shown.report?.version === "0.1.0") {
    shown.report = { ...shown.report, version: shown.report.vitals ? "0.1.2" : "0.1.1" };
  }
  return shown;
}

function healthBadge(cluster, members) {
  if (cluster.state !== "serving") return badge("Not serving", "bad");
  const isUnwell = ({ reachable, report }) =>
    report ? report.state !== "serving" || report.disk.state !== "well" : reachable === false;
  const unwell = members.filter(isUnwell).length;
  return unwell ? badge(`${plural(unwell, "member needs", "members need")} attention`, "warn") : badge("Healthy", "good");
}

function summary({ state, leader, revision, term, backups }, members) {
  const voters = members.filter(({ role }) => role !== "learner");
  const leading = members.find(({ node_id }) => node_id === leader) ?? { node_id: leader };
  const isKnown = voters.some((voter) => "reachable" in voter);
  return [
    ["Leader", leader === null || state === "no_leader" ? "None" : `Node ${named(leading)}`],
    ["Voters reachable", isKnown ? `${voters.filter(({ reachable }) => reachable).length} of ${voters.length}` : "–"],
    ["Revision", count(revision)],
    ["Term", count(term)],
    ["Last backup", backups?.last_backup_ms === 0 ? "None" : age(backups, backups?.last_backup_ms)],
    ["Chain restorable up to", backups?.chain_restorable_ms === 0 ? "Broken" : age(backups, backups?.chain_restorable_ms)],
  ];
}

const age = (backups, ms) => (ms ? h("span", { title: dateTime(ms) }, `${duration((backups.now_ms - ms) / 1000)} ago`) : "–");

const below = (text) => h("div", { class: "small" }, muted(text));

function memberRow({ node_id, name, role, http_addr, reachable, report, reason, unreachable_since_ms }) {
  const node = [h("strong", {}, `Node ${named({ node_id, name })}`), below(http_addr)];
  if (!report) {
    const since = unreachable_since_ms && below(`since ${dateTime(unreachable_since_ms)}`);
    const state = reachable === false ? [badge("unreachable", "bad"), since] : badge(role);
    return [node, state, "–", "–", "–", below(reason), "–"];
  }
  const { state, lag_entries, state_bytes, disk, peers, version, uptime_s } = report;
  return [
    node,
    state === "serving" ? badge(role, role === "leader" ? "good" : "") : badge(words(state), "bad"),
    lag_entries === null ? "–" : plural(lag_entries, "entry", "entries"),
    state_bytes === null ? "–" : size(state_bytes),
    [disk.free_bytes === null ? "in memory" : `${size(disk.free_bytes)} free `, disk.state !== "well" && badge(disk.state, "warn")],
    peers.map((peer) =>
      h("div", { class: "small", title: peer.path ?? peer.last_error }, muted(`to ${peer.node_id} `), pathLabel(peer))),
    [version, below(`up ${duration(uptime_s)}`)],
  ];
}
