package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cockroachdb/datadriven"

	"github.com/cairn-storage/cairn"
)

// renderChanges renders every row that a command changed, and the events that it emitted.
func renderChanges(before, after *View, changes []Change) string {
	var out strings.Builder
	var seen []Change
	for _, c := range changes {
		if c.Table == TableRequests || slices.Contains(seen, c) {
			continue
		}
		seen = append(seen, c)
		old, now := renderRowWithDetails(before, c), renderRowWithDetails(after, c)
		switch {
		case c.Table == TableDivergence:
			fmt.Fprintf(&out, "  ! the state differs from the leader's at entry %s\n", strings.TrimLeft(c.Key, "0"))
		case old == "" && now == "":
		case c.Table == TableEvents && old == "":
			fmt.Fprintf(&out, "  * %s\n", now)
		case c.Table == TableEvents:
		case old == "":
			fmt.Fprintf(&out, "  + %s\n", now)
		case now == "":
			fmt.Fprintf(&out, "  - %s\n", old)
		default:
			fmt.Fprintf(&out, "  ~ %s\n", now)
		}
	}
	return out.String()
}

// renderRow returns the row as one line, or "" if there is none.
func renderRow(v *View, c Change) string {
	switch c.Table {
	case TableCluster:
		return renderRowIfNotNil(getRow(v.clusters, c.Key), func(r *cairn.Cluster) string {
			text := "cluster " + r.Name + " " + string(r.ID)
			if r.NextCA != "" || r.CAFingerprint != "ab" {
				text += fmt.Sprintf(" ca=%s next=%s", r.CAFingerprint, r.NextCA)
			}
			if r.Lock.RequestedAt != 0 {
				text += fmt.Sprintf(" recovery=%s complete=%t", r.Lock.Recovery.Public, r.Lock.CompletedAt != 0)
			}
			return text
		})
	case TableNodes:
		return renderRowIfNotNil(getRow(v.nodes, c.Key), renderNode)
	case TablePools:
		return renderRowIfNotNil(getRow(v.pools, c.Key), renderPool)
	case TableProvisioned:
		return renderRowIfNotNil(getRow(v.provisioned, c.Key), func(p *provision) string {
			text := fmt.Sprintf("pool %s has promised %s", p.Pool, cairn.FormatSize(p.Bytes))
			if p.Binned != 0 {
				text += ", and " + cairn.FormatSize(p.Binned) + " are deleted"
			}
			return text
		})
	case TableTypes:
		return renderRowIfNotNil(getRow(v.types, c.Key), renderType)
	case TableQuotas:
		return renderRowIfNotNil(getRow(v.quotas, c.Key), func(q *cairn.Quota) string {
			text := "quota " + string(q.Project)
			for _, r := range resources {
				text += " " + r.name + "=" + formatLimit(*r.field(&q.Limits), r.format)
			}
			for _, r := range resources {
				if own, apart := r.volumeLimit(&q.Volumes).Get(); apart {
					text += ", " + r.volumeName + "=" + formatLimit(own, r.format)
				}
			}
			return text
		})
	case TableLimits:
		return renderRowIfNotNil(getRow(v.limits, c.Key), func(l *cairn.ScopedLimit) string {
			rule, _ := ruleOf(l.Resource)
			return fmt.Sprintf("limit of %s: %s=%s", v.describeScope(l.Scope), l.Resource, formatLimit(l.Max, rule.format))
		})
	case TableUsage:
		return renderRowIfNotNil(getRow(v.usage, c.Key), func(u *cairn.Usage) string {
			text := fmt.Sprintf("project %s uses %d shares of %s, %d snapshots of %s", u.Project,
				u.Shares, cairn.FormatSize(u.Bytes), u.Snapshots, cairn.FormatSize(u.SnapshotBytes))
			if of := u.Volumes; of != (cairn.Limits{}) {
				text += fmt.Sprintf("; of that %d volumes of %s, %d snapshots of %s", of.Shares, cairn.FormatSize(of.Bytes), of.Snapshots, cairn.FormatSize(of.SnapshotBytes))
			}
			return text
		})
	case TableUsers:
		return renderRowIfNotNil(getRow(v.users, c.Key), func(u *cairn.User) string {
			text := fmt.Sprintf("user %s %s project=%q serial=%s", u.Name, u.Role, u.Project, u.Serial)
			if u.Account != (cairn.Account{}) {
				text += fmt.Sprintf(" login=%q generation=%d", u.Account.DisplayName, u.Account.Generation)
			}
			if u.Authority != "" {
				text += " ca=" + u.Authority
			}
			return text
		})
	case TableAPITokens:
		return renderRowIfNotNil(getRow(v.apiTokens, c.Key), func(t *cairn.APIToken) string {
			return fmt.Sprintf("API token %s of %s project=%q parent=%q", t.Name, t.User, t.Project, t.Parent)
		})
	case TableProjects:
		return renderRowIfNotNil(getRow(v.projects, c.Key), func(p *cairn.Project) string { return fmt.Sprintf("project %s %q", p.ID, p.DisplayName) })
	case TableRevocations:
		return renderRowIfNotNil(getRow(v.revocations, c.Key), func(r *revocation) string { return fmt.Sprintf("revoked session %s of %s", r.ID, r.User) })
	case TableTombstones:
		return renderRowIfNotNil(getRow(v.tombstones, c.Key), func(t *tombstone) string { return fmt.Sprintf("tombstone of %s %s", t.Kind, t.Name) })
	case TableGrants:
		return renderRowIfNotNil(getRow(v.grants, c.Key), func(g *cairn.Grant) string {
			return fmt.Sprintf("grant %s %s in %s", g.User, strings.Trim(fmt.Sprint(g.Roles()), "[]"), g.Project)
		})
	case TableTokens:
		return renderRowIfNotNil(getRow(v.tokens, c.Key), func(t *cairn.JoinToken) string {
			rejoin := ""
			if t.Rejoin {
				rejoin = " again"
			}
			return fmt.Sprintf("token %s for %s (%s)%s used=%v", t.ID, t.Name, t.Node, rejoin, len(t.UsedBy) > 0)
		})
	}
	if row, ok := renderNetworkTableRow(v, c); ok {
		return row
	}
	return renderShareTableRow(v, c)
}

func renderShareTableRow(v *View, c Change) string {
	switch c.Table {
	case TableShares:
		return renderRowIfNotNil(getRow(v.shares, c.Key), func(s *cairn.Share) string { return renderShare(v, s) })
	case TableReplicas:
		return renderRowIfNotNil(getRow(v.replicas, c.Key), renderReplica)
	case TableSnapshots:
		return renderRowIfNotNil(getRow(v.snapshots, c.Key), func(s *cairn.Snapshot) string {
			diverged := ""
			if s.Diverged {
				diverged = " diverged"
			}
			if s.Scheduled {
				diverged += " scheduled"
			}
			if s.IsLocked() {
				diverged += fmt.Sprintf(" locked until %ds", s.LockedUntil/second)
			}
			if s.GroupSnapshot != "" {
				diverged += " in " + string(s.GroupSnapshot)
			}
			return fmt.Sprintf("snapshot %s %s of %s #%d %s %s%s%s", s.ID, s.Name, s.Share, s.Order, cairn.FormatSize(s.Size), s.Status, diverged, renderFault(s.Fault))
		})
	case TableInstances:
		return renderRowIfNotNil(getRow(v.instances, c.Key), func(i *cairn.SnapshotInstance) string {
			return fmt.Sprintf("instance of %s on %s: wants %s, has %s%s", i.Snapshot, i.Replica, i.Want, i.Have, renderFault(i.Fault))
		})
	case TableOrigins:
		return renderRowIfNotNil(getRow(v.origins, c.Key), func(o *cairn.SnapshotOrigin) string {
			return fmt.Sprintf("snapshot %s was %q", o.Snapshot, o.Object)
		})
	case TableRules:
		return renderRowIfNotNil(getRow(v.rules, c.Key), func(r *cairn.AccessRule) string {
			text := fmt.Sprintf("access %s to %s: %s %s %s %s", r.ID, ruleIdempotencyTarget(r.Share, r.Snapshot), r.Kind, r.Who, r.FullLevel(), r.State)
			if r.Account != "" {
				text += fmt.Sprintf(", logs in as %s with %q of user %s, suspended=%t", r.Initiator, r.NTHash, r.Account, r.IsSuspended)
			} else if r.Kind == cairn.AccessUser && r.Initiator != "" {
				text += fmt.Sprintf(", logs in as %s with %x", r.Initiator, r.Secret.Hash[:2])
			}
			if r.UID != 0 {
				text += fmt.Sprintf(" and user ID %d", r.UID)
			}
			return text
		})
	case TableTasks:
		return renderRowIfNotNil(getRow(v.tasks, c.Key), func(t *cairn.Task) string {
			to := ""
			if t.Replica != "" {
				to = " of " + string(t.Replica)
			}
			if t.Group != "" {
				to += " with " + string(t.Group)
			}
			if t.Kind == cairn.TaskRestore {
				to = fmt.Sprintf(" (step %q, attempt %d, warnings %q)", t.Step, t.Attempts, t.Warnings)
			}
			return fmt.Sprintf("task %s of %s: %s%s %s%s", t.ID, t.Share, t.Kind, to, t.State, renderFault(t.Fault))
		})
	case TableMirrorSets:
		return renderRowIfNotNil(getRow(v.mirrorSets, c.Key), renderMirrorSet)
	case TableAddresses:
		return renderRowIfNotNil(getRow(v.addresses, c.Key), func(a *cairn.ServiceAddress) string { return "address of " + string(a.Share) + ": " + a.Address })
	case TableGroups:
		return renderRowIfNotNil(getRow(v.groups, c.Key), func(g *cairn.Group) string {
			text := fmt.Sprintf("group %s %s/%s of", g.ID, g.Project, g.Name)
			for s := range v.Members(g.ID) {
				text += " " + string(s.ID)
			}
			if g.Failover != "" {
				text += ", failover to " + string(g.Failover)
			}
			if g.Scheduled > 0 {
				text += fmt.Sprintf(", scheduled at %ds", g.Scheduled/second)
			}
			return text
		})
	case TableGroupSnapshots:
		return renderRowIfNotNil(getRow(v.groupSnapshots, c.Key), func(s *cairn.GroupSnapshot) string {
			text := fmt.Sprintf("group snapshot %s %s of %s %s at %ds", s.ID, s.Name, s.Group, s.State, s.CreatedAt/second)
			if s.Cutter != "" {
				text += " by " + string(s.Cutter)
			}
			return text + fmt.Sprintf(" %v", s.Snapshots) + renderFault(s.Fault)
		})
	case TableUnplaced:
		return renderRowIfNotNil(getRow(v.unplaced, c.Key), func(u *UnplacedShare) string { return fmt.Sprintf("unplaced %s of %s: %s", u.ID, u.Project, u.Reason) })
	case TableDocuments:
		return renderRowIfNotNil(getRow(v.documents, c.Key), renderDocument)
	case TableFailures:
		return renderRowIfNotNil(getRow(v.failures, c.Key), func(f *cairn.LoopFailure) string {
			return fmt.Sprintf("%s of %s fails on %s since %ds: %s", f.ID.Loop, f.Owner, f.Node, f.Since/second, f.Message)
		})
	case TableMoves:
		return renderRowIfNotNil(getRow(v.moves, c.Key), func(m *cairn.Move) string {
			text := fmt.Sprintf("move %s of %s: %s in %s to %s in %s %s", m.ID, m.Share, m.From, m.Source, m.To, m.Target, m.State)
			if m.Held {
				text += ", held"
			}
			return text + renderFault(m.Fault)
		})
	case TableEvents:
		return renderRowIfNotNil(getRow(v.events, c.Key), func(e *cairn.Event) string { return fmt.Sprintf("%d %s: %s", e.Seq, e.Kind, e.Message()) })
	}
	return ""
}

func formatLimit(n int64, text func(int64) string) string {
	if n == cairn.Unlimited {
		return "unlimited"
	}
	return text(n)
}

func renderRowIfNotNil[R any](r *R, render func(*R) string) string {
	if r == nil {
		return ""
	}
	return render(r)
}

func renderFault(f cairn.Fault) string {
	if f.Healthy() {
		return ""
	}
	return fmt.Sprintf(" FAULT %s: %s (since %ds)", f.Code, f.Message, f.At/second)
}

func renderNode(n *cairn.Node) string {
	text := fmt.Sprintf("node %s %s", n.Name, n.State)
	if n.Draining {
		text += " draining"
	}
	if n.IsWitness {
		text += " witness"
	}
	if n.IsRetiring {
		text += " retiring"
	}
	if n.Lost {
		text += " lost"
	}
	if n.RecoveryKey != "" {
		text += " recovery=" + n.RecoveryKey
	}
	if n.Incarnation != 0 {
		text += fmt.Sprintf(" incarnation %ds", n.Incarnation/second)
	}
	if len(n.Network.Peers) > 0 {
		text += fmt.Sprintf(" without %s, blamed %t", n.Network.Peers, n.Network.IsBlamed)
	}
	return text
}

func renderPool(p *cairn.Pool) string {
	text := fmt.Sprintf("pool %s %s of %s, can bear %s", p.ID, p.Driver, cairn.FormatSize(p.Total), cairn.FormatSize(p.Provisionable()))
	if p.Frozen {
		text += " frozen"
	}
	if p.IsRetiring {
		text += " retiring"
	}
	if p.Filled != 0 {
		text += fmt.Sprintf(" %d%% full", p.Filled)
	}
	return text + renderFault(p.Fault)
}

func renderType(t *cairn.ShareType) string {
	text := fmt.Sprintf("type %s %s", t.Name, t.Format)
	if t.Retired {
		text += " retired"
	}
	if t.Private {
		text += fmt.Sprintf(" private to %v", t.Projects)
	}
	for _, flag := range []struct {
		set  bool
		name string
	}{{t.Snapshots, "snapshots"}, {t.Clone, "clone"}, {t.Revert, "revert"}, {t.MountSnapshots, "mount"}} {
		if flag.set {
			text += " " + flag.name
		}
	}
	for _, word := range []string{string(t.Replication), string(t.Failover)} {
		if word != "" {
			text += " " + word
		}
	}
	if t.MaxRPO > 0 {
		text += fmt.Sprintf(" max_rpo=%ds", t.MaxRPO/second)
	}
	return text
}

func renderShare(v *View, s *cairn.Share) string {
	text := fmt.Sprintf("share %s %s/%s %s %s, Manila says %s", s.ID, s.Project, s.Name, cairn.FormatSize(s.Size), s.Status, cairn.ManilaStatus(s, v.Task(s.ID)))
	for _, key := range sortedKeys(s.Metadata) {
		text += " " + key + "=" + s.Metadata[key]
	}
	if s.SectorSize != 0 {
		text += fmt.Sprintf(", sectors of %d", s.SectorSize)
	}
	if s.Group != "" {
		text += " in " + string(s.Group)
	}
	if s.Bin.At != 0 {
		text += fmt.Sprintf(", in the bin from %ds to %ds", s.Bin.At/second, s.Bin.Until/second)
	}
	if s.Bin.HasLocks {
		text += " with locks"
	}
	if s.Bin.Closed {
		text += ", which is closed"
	}
	return text + renderFault(s.Fault)
}

// renderReplica renders a replica's row. It omits the role, state and epoch of a replica that has
// always been active.
func renderReplica(r *cairn.Replica) string {
	text := fmt.Sprintf("replica %s in %s ", r.ID, r.Pool)
	switch {
	case r.Role != cairn.RoleActive:
		text += fmt.Sprintf("%s %s epoch %d ", r.Role, r.State, r.Epoch)
	case r.State != cairn.ReplicaActive:
		text += fmt.Sprintf("ACTIVE BUT %s ", r.State)
	case r.Epoch > 1:
		text += fmt.Sprintf("%s epoch %d ", r.Role, r.Epoch)
	}
	text += fmt.Sprintf("generation %d: wants %s %s", r.Generation, r.Want.Presence, cairn.FormatSize(r.Want.Size))
	sealed := ""
	if r.Want.Sealed {
		sealed = "and a last sync point"
	}
	text += renderOptionalFields([]optionalField{
		{"cloned from", string(r.Want.Source)}, {"adopting", r.Want.Adopt}, {"reverted to", string(r.Want.Revert)}, {"left as", r.Want.Release},
		{"sealed", sealed}, {"synced to", string(r.Want.SyncTo)}, {"keep", string(r.Want.Keep.Snapshot)}, {"of what follows", string(r.Want.Keep.Base)},
	})
	if r.IsAsync {
		text += " (async)"
	}
	if r.Want.CheckOnly {
		text += " (check only)"
	}
	if r.Want.Discard {
		text += " discarded"
	}
	text += fmt.Sprintf("; has %s %s", r.Have.Presence, cairn.FormatSize(r.Have.Size))
	text += renderOptionalFields([]optionalField{{"sealed at", string(r.Have.Sealed)}, {"synced to", string(r.Have.Synced)}, {"kept", string(r.Have.Kept)}})
	if r.Have.Diverged {
		text += " diverged"
	}
	return text + renderFault(r.Have.Fault)
}

// optionalField is a labelled value that is rendered only if it is set.
type optionalField struct{ label, value string }

func renderOptionalFields(parts []optionalField) (text string) {
	for _, m := range parts {
		if m.value != "" {
			text += " " + m.label + " " + m.value
		}
	}
	return text
}

// showTables renders the rows of the named tables, or of all tables except events.
func (s *story) showTables(d *datadriven.TestData) string {
	v := s.m.View()
	var out strings.Builder
	for _, t := range v.tables() {
		if len(d.CmdArgs) > 0 && !d.HasArg(string(t.name)) || len(d.CmdArgs) == 0 && t.name == TableEvents {
			continue
		}
		for key := range t.encodedRows() {
			if text := renderRow(v, Change{Table: t.name, Key: string(key)}); text != "" {
				fmt.Fprintln(&out, text)
			}
		}
	}
	if out.Len() == 0 {
		return "nothing\n"
	}
	return out.String()
}

// runInspectionDirective handles the test script directives that inspect or restore the machine.
func (s *story) runInspectionDirective(d *datadriven.TestData) string {
	switch d.Cmd {
	case "restore": // Continue with a machine restored from a snapshot.
		s.m = cloneViaSnapshot(s.t, s.m)
		return "ok\n"
	case "health":
		var out strings.Builder
		for c := range s.m.View().Conditions() {
			fmt.Fprintf(&out, "%s %s %s since %ds: %s\n", c.Resource, c.Health, c.Reason, c.Since/second, c.Message)
		}
		return cmp.Or(out.String(), "healthy\n")
	case "limits":
		return s.renderLimits(d)
	case "diverged":
		index, diverged := s.m.Divergence()
		return fmt.Sprintf("%v %d\n", diverged, index)
	case "events":
		v := s.m.View()
		return fmt.Sprintf("%d to %d, %d rows\n", v.FirstEvent(), v.LastEvent(), v.events.raw.len())
	case "requests":
		return fmt.Sprintf("%d remembered\n", s.m.View().requests.raw.len())
	}
	s.t.Fatalf("no such directive: %s", d.Cmd)
	return ""
}
