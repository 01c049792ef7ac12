package fsm

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
)

// verbs maps the verbs of data-driven test scripts to their command builders. Identifiers derive
// from names: the share "backups" is s-backups, with the replica r-backups.
var verbs = map[string]func(*story, *args) Command{
	"init": func(s *story, a *args) Command {
		return &InitCluster{
			Cluster: cairn.Cluster{ID: cairn.ClusterID(a.takeValue("id", "c1")), Name: a.positionalArg(0), CAFingerprint: "ab"},
			Admin:   cairn.User{Name: a.takeValue("admin", "alice"), Role: cairn.UserRole(a.takeValue("role", "admin")), Serial: "01"},
		}
	},
	"record-clock": func(*story, *args) Command { return &RecordClock{} },
	"checkpoint": func(s *story, a *args) Command {
		c := &Checkpoint{PrevIndex: uint64(a.takeInt("prev")), PrevDigest: uint64(a.takeInt("digest"))}
		if a.hasFlag("honest") {
			c.PrevIndex, c.PrevDigest = s.m.LastCheckpoint()
		}
		return c
	},
	"token": func(s *story, a *args) Command {
		return &CreateJoinToken{cairn.JoinToken{
			ID: cairn.TokenID(a.positionalArg(0)), Node: cairn.NodeID(a.positionalArg(1)), Name: strings.TrimPrefix(a.takeValue("name", a.positionalArg(1)), "-"),
			SecretHash: hashOf(a.takeValue("secret", "sesame")), ExpiresAt: a.takeInt("expires") * second, Rejoin: a.hasFlag("rejoin"),
		}}
	},
	"use-token": func(s *story, a *args) Command {
		return &ConsumeJoinToken{cairn.TokenID(a.positionalArg(0)), hashOf(a.takeValue("secret", "sesame")), hashOf(a.takeValue("key", "key")), a.takeValue("name", ""), a.hasFlag("witness")}
	},
	"delete-token": func(s *story, a *args) Command { return &DeleteJoinToken{cairn.TokenID(a.positionalArg(0))} },
	"node": func(s *story, a *args) Command {
		return &RegisterNode{Node: cairn.Node{
			ID: cairn.NodeID(a.positionalArg(0)), Name: a.takeValue("name", a.positionalArg(0)), Address: a.takeValue("address", a.positionalArg(0)+":7451"),
			HTTPAddress: a.positionalArg(0) + ":7452", Zone: a.takeValue("zone", ""), CommandVersion: uint32(a.parseSize(a.takeValue("version", "1"))),
			Incarnation: a.takeInt("incarnation") * second, IsWitness: a.hasFlag("witness"), Portal: a.takeValue("portal", ""),
		}, Forgot: uint64(a.takeInt("forgot"))}
	},
	"duplicate": func(_ *story, a *args) Command {
		return &ReportDuplicate{"n1", cairn.NodeID(a.positionalArg(0)), a.positionalArg(1)}
	},
	"network-fault": func(_ *story, a *args) Command {
		c := &SetNetworkFault{Node: cairn.NodeID(a.positionalArg(0)), IsBlamed: a.hasFlag("blamed")}
		for peer := range strings.SplitSeq(a.positionalArg(1), ",") {
			if peer != "none" {
				c.Peers = append(c.Peers, cairn.NodeID(peer))
			}
		}
		return c
	},
	"node-state": func(s *story, a *args) Command {
		return &SetNodeState{cairn.NodeID(a.positionalArg(0)), cairn.NodeState(a.positionalArg(1)), a.hasFlag("lost")}
	},
	"repository-state": func(_ *story, a *args) Command {
		row := cairn.RepositoryState{Name: a.positionalArg(1), ID: "ab12", Version: uint64(a.takeInt("version"))}
		if a.hasFlag("damaged") {
			row.Damage = []string{"it has lost data"}
		}
		return &UpdateRepository{Node: cairn.NodeID(a.positionalArg(0)), State: row, IsDeleted: a.hasFlag("deleted")}
	},
	"stopping": func(_ *story, a *args) Command {
		return &ReportStopping{cairn.NodeID(a.positionalArg(0)), a.takeInt("registered") * second}
	},
	"stop-handover": func(s *story, a *args) Command {
		return &HandOverShare{cairn.NodeID(a.positionalArg(0)), PromoteShare{cairn.ShareID(a.positionalArg(1)), cairn.ReplicaID(a.positionalArg(2)), s.nextTaskID(a), false, false}}
	},
	"maintenance": func(_ *story, a *args) Command {
		return &SetMaintenance{cairn.NodeID(a.positionalArg(0)), a.takeInt("seconds") * second, a.takeInt("expired") * second}
	},
	"drain":       func(s *story, a *args) Command { return &DrainNode{cairn.NodeID(a.positionalArg(0)), true} },
	"undrain":     func(s *story, a *args) Command { return &DrainNode{cairn.NodeID(a.positionalArg(0)), false} },
	"retire-node": func(_ *story, a *args) Command { return &Retire{Node: cairn.NodeID(a.positionalArg(0))} },
	"retire-pool": func(_ *story, a *args) Command { return &Retire{Pool: cairn.PoolID(a.positionalArg(0))} },
	"remove-node": func(s *story, a *args) Command {
		return &RemoveNode{cairn.NodeID(a.positionalArg(0)), a.hasFlag("force")}
	},
	"pools":       (*story).buildRegisterPools,
	"freeze":      func(s *story, a *args) Command { return &FreezePool{cairn.PoolID(a.positionalArg(0)), true} },
	"thaw":        func(s *story, a *args) Command { return &FreezePool{cairn.PoolID(a.positionalArg(0)), false} },
	"remove-pool": func(s *story, a *args) Command { return &RemovePool{cairn.PoolID(a.positionalArg(0))} },
	"slow-pool":   func(s *story, a *args) Command { return &ReportSlowPool{cairn.PoolID(a.positionalArg(0)), true} },
	"fast-pool":   func(s *story, a *args) Command { return &ReportSlowPool{cairn.PoolID(a.positionalArg(0)), false} },
	"fill": func(s *story, a *args) Command {
		return &ReportFill{cairn.PoolID(a.positionalArg(0)), a.takeInt("percent")}
	},
	"create-user": func(s *story, a *args) Command {
		return &CreateUser{cairn.User{
			Name: a.positionalArg(0), Role: cairn.UserRole(a.positionalArg(1)), Project: cairn.ProjectID(a.takeValue("project", "")), Serial: a.takeValue("serial", "02"),
			ExpiresAt: a.takeInt("expires") * second,
		}}
	},
	"grant": func(_ *story, a *args) Command {
		return &GrantRole{cairn.Grant{User: a.positionalArg(0), Project: cairn.ProjectID(a.positionalArg(1)), Role: cairn.UserRole(a.positionalArg(2))}}
	},
	"revoke": func(_ *story, a *args) Command {
		return &RevokeRole{a.positionalArg(0), cairn.ProjectID(a.positionalArg(1))}
	},
	"create-account": func(_ *story, a *args) Command {
		return &CreateAccount{
			Account:  cairn.Account{DisplayName: a.positionalArg(0), NTHash: a.takeValue("nt", ""), DefaultProject: cairn.ProjectID(a.takeValue("home", ""))},
			Fallback: a.takeValue("fallback", "random"), IsSamePerson: a.hasFlag("same"), NeedsLogin: a.hasFlag("login"),
		}
	},
	"update-account": func(_ *story, a *args) Command {
		return &UpdateAccount{
			User: a.positionalArg(0), DisplayName: new(a.takeValue("name", a.positionalArg(0))), Disabled: new(a.hasFlag("disabled")),
			Password: new(a.takeValue("password", "")), OldPassword: a.takeValue("old", ""),
		}
	},
	"disable-account": func(_ *story, a *args) Command {
		return &UpdateAccount{User: a.positionalArg(0), Disabled: new(!a.hasFlag("undo"))}
	},
	"set-password": func(_ *story, a *args) Command {
		c := &UpdateAccount{User: a.positionalArg(0), Password: new(a.positionalArg(1)), NTHash: a.takeValue("nt", "")}
		if project := a.takeValue("join", ""); project != "" {
			c.JoinProjects = project
		}
		return c
	},
	"assign": func(_ *story, a *args) Command {
		return &AssignRole{a.positionalArg(0), cairn.ProjectID(a.takeValue("project", "")), cairn.UserRole(a.positionalArg(1))}
	},
	"unassign": func(_ *story, a *args) Command {
		return &UnassignRole{a.positionalArg(0), cairn.ProjectID(a.takeValue("project", "")), cairn.UserRole(a.positionalArg(1))}
	},
	"revoke-session": func(_ *story, a *args) Command {
		return &RevokeSession{a.positionalArg(0), a.positionalArg(1), a.takeInt("expires") * second}
	},
	"create-project": func(_ *story, a *args) Command {
		return &CreateProject{cairn.Project{ID: cairn.ProjectID(a.takeValue("id", "")), DisplayName: a.positionalArg(0)}, "random"}
	},
	"rename-project": func(_ *story, a *args) Command {
		return &UpdateProject{ID: cairn.ProjectID(a.positionalArg(0)), DisplayName: new(a.positionalArg(1))}
	},
	"delete-project": func(_ *story, a *args) Command { return &DeleteProject{cairn.ProjectID(a.positionalArg(0))} },
	"create-api-token": func(s *story, a *args) Command {
		c := newAPIToken(s.m.View(), a.positionalArg(0), a.positionalArg(1))
		c.Token.ID, c.Token.Parent = cairn.TokenID(a.takeValue("id", a.positionalArg(1))), cairn.TokenID(a.takeValue("parent", ""))
		c.Token.Project, c.Token.ExpiresAt = cairn.ProjectID(a.takeValue("project", "")), a.takeInt("expires")*second
		return c
	},
	"delete-api-token": func(_ *story, a *args) Command { return &DeleteAPIToken{cairn.TokenID(a.positionalArg(0))} },
	"delete-user":      func(s *story, a *args) Command { return &DeleteUser{a.positionalArg(0)} },
	"create-type": func(s *story, a *args) Command {
		return &CreateType{cairn.ShareType{
			Name: a.positionalArg(0), Format: cairn.Format(a.takeValue("format", "files")), Driver: a.takeValue("driver", ""),
			Replication: cairn.ReplicationType(a.takeValue("replication", "")), Failover: cairn.FailoverPolicy(a.takeValue("failover", "")),
			MaxRPO: a.takeInt("max-rpo") * second, RebuildAfter: a.takeInt("rebuild-after") * second,
			Snapshots: a.hasFlag("snapshots"), Clone: a.hasFlag("clone"), Revert: a.hasFlag("revert"), MountSnapshots: a.hasFlag("mount"),
			Specs: a.takePrefixed("spec"), DisplayName: a.takeValue("display", ""), Private: a.hasFlag("private"),
			HasWritableReplicas: a.hasFlag("writable"),
		}}
	},
	"update-type": parseUpdateType,
	"delete-type": func(s *story, a *args) Command { return &DeleteType{a.positionalArg(0)} },
	"set-quota": func(s *story, a *args) Command {
		return &SetQuota{cairn.Quota{Project: cairn.ProjectID(a.positionalArg(0)), Limits: cairn.Limits{
			Shares: a.parseSize(a.takeValue("shares", "-1")), Bytes: a.parseSize(a.takeValue("bytes", "-1")),
			Snapshots: a.parseSize(a.takeValue("snapshots", "-1")), SnapshotBytes: a.parseSize(a.takeValue("snapshot-bytes", "-1")),
		}}}
	},
	"change-quota": func(s *story, a *args) Command {
		limit := func(key string) *int64 {
			text := a.takeValue(key, "")
			if text == "" {
				return nil
			}
			n := a.parseSize(text)
			return &n
		}
		own := func(key string) *cairn.OwnLimit {
			n := limit(key)
			if n == nil {
				return nil
			}
			l := cairn.MakeOwnLimit(*n)
			// In test scripts, -9 unsets the volume limit, so that volumes count against the share
			// limit.
			if *n == -9 {
				l = 0
			}
			return &l
		}
		return &ChangeQuota{
			cairn.ProjectID(a.positionalArg(0)), limit("shares"), limit("bytes"), limit("snapshots"), limit("snapshot-bytes"),
			own("volumes"), own("volume-bytes"), own("volume-snapshots"), own("volume-snapshot-bytes"), own("records"), own("metadata"),
		}
	},
	"set-limits":   (*story).buildSetLimits,
	"create-share": (*story).buildCreateShare,
	"create-fenced": func(s *story, a *args) Command {
		address := a.takeValue("address", "")
		return &CreateFencedShare{Create: *s.buildCreateShare(a).(*CreateShare), Address: address}
	},
	"create-from": func(s *story, a *args) Command {
		from, address := cairn.ReplicaID(a.takeValue("from", "")), a.takeValue("address", "")
		return &CreateFromSnapshot{CreateFencedShare{*s.buildCreateShare(a).(*CreateShare), address}, from}
	},
	"create-batch": func(s *story, a *args) Command {
		c := &CreateShares{}
		for _, name := range a.pos {
			c.Shares = append(c.Shares, CreateFromSnapshot{Create: CreateFencedShare{Create: *s.buildCreateShare(parseArgs(s.t, "create-share "+name)).(*CreateShare)}})
		}
		return c
	},
	"set-address": func(s *story, a *args) Command {
		return &SetServiceAddress{cairn.ShareID(a.positionalArg(0)), a.takeValue("to", "")}
	},
	"resize": func(s *story, a *args) Command {
		return &ResizeShare{cairn.ShareID(a.positionalArg(0)), a.parseSize(a.positionalArg(1)), s.nextTaskID(a)}
	},
	"extend": func(s *story, a *args) Command {
		c := &SetSize{ID: cairn.ShareID(a.positionalArg(0)), Kind: cairn.TaskExtend, Size: a.parseSize(a.positionalArg(1)), Task: s.nextTaskID(a), Notify: a.takeValue("notify", "")}
		if pool := a.takeValue("copy", ""); pool != "" {
			c.CopyTo, c.DeletesSnapshots = Placement{"r-next", cairn.PoolID(pool)}, a.hasFlag("snapshots")
		}
		return c
	},
	"shrink": func(s *story, a *args) Command {
		return &SetSize{cairn.ShareID(a.positionalArg(0)), cairn.TaskShrink, a.parseSize(a.positionalArg(1)), s.nextTaskID(a), "", Placement{}, false}
	},
	"revert": func(s *story, a *args) Command {
		return &RevertShare{
			ID: cairn.ShareID(a.positionalArg(0)), Snapshot: cairn.SnapshotID(a.positionalArg(1)), Task: s.nextTaskID(a),
			DeleteThrough: cairn.SnapshotID(a.takeValue("through", "")), NewestOnly: a.hasFlag("newest-only"),
		}
	},
	"update": func(s *story, a *args) Command {
		c := &UpdateShare{ID: cairn.ShareID(a.positionalArg(0)), SetMetadata: a.takePrefixed("set")}
		if name, ok := a.named["name"]; ok {
			c.Name = &name
			delete(a.named, "name")
		}
		if text, ok := a.named["description"]; ok {
			c.Description = &text
			delete(a.named, "description")
		}
		if text := a.takeValue("bootable", ""); text != "" {
			is := text == "yes"
			c.Bootable = &is
		}
		if text := a.takeValue("read-only", ""); text != "" {
			c.ReadOnly = new(text == "yes")
		}
		c.AcceptData, c.Durability = a.hasFlag("accept-data"), cairn.Durability(a.takeValue("durability", ""))
		if text := a.takeValue("protected", ""); text != "" {
			is := text == "yes"
			c.Protected = &is
		}
		if key := a.takeValue("remove", ""); key != "" {
			c.RemoveMetadata = strings.Split(key, ",")
		}
		return c
	},
	"unmanage": func(s *story, a *args) Command {
		return &UnmanageShare{cairn.ShareID(a.positionalArg(0)), s.nextTaskID(a), a.takeValue("release", "left-behind")}
	},
	"cancel": func(s *story, a *args) Command { return &CancelTask{cairn.ShareID(a.positionalArg(0))} },
	"stop": func(s *story, a *args) Command {
		return &StopTask{cairn.ShareID(a.positionalArg(0)), cairn.TaskID(a.positionalArg(1)), int64(a.takeInt("overdue")) * second}
	},
	"create-snapshot": func(s *story, a *args) Command {
		return &CreateSnapshot{cairn.Snapshot{
			ID: cairn.SnapshotID(a.takeValue("id", "p-"+a.positionalArg(1))), Share: cairn.ShareID(a.positionalArg(0)), Name: a.positionalArg(1), Metadata: a.takePrefixed("meta"),
			LockedFor: a.takeLock(),
		}}
	},
	"manage-snapshot": func(s *story, a *args) Command {
		return &ManageSnapshot{cairn.Snapshot{
			ID: cairn.SnapshotID(a.takeValue("id", "p-"+a.positionalArg(1))), Share: cairn.ShareID(a.positionalArg(0)), Name: a.positionalArg(1),
		}, a.takeValue("object", "theirs")}
	},
	"unmanage-snapshot": func(s *story, a *args) Command {
		return &UnmanageSnapshot{ID: cairn.SnapshotID(a.positionalArg(0)), Object: a.takeValue("object", "")}
	},
	"delete-snapshot": func(s *story, a *args) Command { return &DeleteSnapshot{cairn.SnapshotID(a.positionalArg(0))} },
	"set-schedule": func(s *story, a *args) Command {
		return &SetSchedule{
			Share: cairn.ShareID(a.takeValue("share", "")), Type: a.takeValue("type", ""),
			Schedule: cairn.Schedule{When: a.takeValue("when", ""), Keep: a.takeValue("keep", ""), Lock: a.takeLock()},
		}
	},
	"start-backup": func(s *story, a *args) Command {
		return &StartBackup{cairn.NodeID(a.takeValue("node", "")), cairn.ShareID(a.positionalArg(0)), s.nextTaskID(a), a.takeValue("to", "offsite"), cairn.SnapshotID(a.takeValue("snapshot", ""))}
	},
	"overwrite-volume": func(s *story, a *args) Command {
		c := &OverwriteVolume{Share: cairn.ShareID(a.positionalArg(0)), Task: s.nextTaskID(a), Repository: "offsite", Backup: "b1", Size: a.parseSize(a.takeValue("size", "10GiB"))}
		if c.SnapshotName = a.takeValue("safety", ""); c.SnapshotName != "" {
			c.Snapshot = cairn.SnapshotID("p-" + c.SnapshotName)
		}
		return c
	},
	"start-restore": func(s *story, a *args) Command {
		final, fallback := a.parseSize(a.takeValue("final", "10GiB")), a.parseSize(a.takeValue("fallback", "0"))
		return &StartRestore{CreateFencedShare{Create: *s.buildCreateShare(a).(*CreateShare)}, s.nextTaskID(a), "offsite", "b1", final, fallback}
	},
	"start-attempt": func(_ *story, a *args) Command {
		return &StartAttempt{cairn.NodeID(a.takeValue("node", "n1")), cairn.TaskID(a.positionalArg(0)), a.parseSize(a.positionalArg(1)), a.takeValue("checkpoint", "")}
	},
	"end-attempt": func(_ *story, a *args) Command {
		return &EndAttempt{
			Node: cairn.NodeID(a.takeValue("node", "n1")), Task: cairn.TaskID(a.positionalArg(0)), Attempt: a.parseSize(a.positionalArg(1)),
			Fault: parseFault(a.takeValue("fault", "")), Retry: a.hasFlag("retry"), Saved: cairn.BackupResult{ID: a.takeValue("saved", "")},
		}
	},
	"plan-backups": func(s *story, a *args) Command {
		return &PlanBackups{cairn.ShareID(a.positionalArg(0)), cairn.BackupPlan{When: a.takeValue("when", ""), Keep: a.takeValue("keep", ""), Repository: a.takeValue("to", "")}}
	},
	"cut-scheduled": func(s *story, a *args) Command {
		return &CutScheduled{
			cairn.NodeID(a.takeValue("node", "n1")), cairn.Snapshot{ID: cairn.SnapshotID("p-" + a.positionalArg(1)), Share: cairn.ShareID(a.positionalArg(0)), Name: a.positionalArg(1)},
			int64(a.parseSize(a.takeValue("after", "0"))) * second,
		}
	},
	"expire-snapshot": func(s *story, a *args) Command {
		return &ExpireSnapshot{cairn.NodeID(a.takeValue("node", "n1")), cairn.SnapshotID(a.positionalArg(0))}
	},
	"allow": func(s *story, a *args) Command {
		return &AllowAccess{Rule: s.buildRule(a, cairn.ShareID(a.positionalArg(0)), cairn.SnapshotID(a.takeValue("snapshot", "")), a.pos[1:]), IsReattach: a.takeValue("reattach", "") != "", IsTakeover: a.takeValue("takeover", "") != ""}
	},
	"deny": func(s *story, a *args) Command {
		return &DenyAccess{cairn.RuleID(a.positionalArg(0)), cairn.ShareID(a.takeValue("fenced", ""))}
	},
	"user-group": func(_ *story, a *args) Command {
		users := func(key string) []string {
			return strings.FieldsFunc(a.takeValue(key, ""), func(r rune) bool { return r == ',' })
		}
		return &UpdateUserGroup{cairn.ProjectID(a.positionalArg(0)), a.positionalArg(1), users("add"), users("remove")}
	},
	"reset-password": func(s *story, a *args) Command {
		c := &ResetPassword{Rule: cairn.RuleID(a.positionalArg(0))}
		if !a.hasFlag("secretless") {
			c.Secret = cairn.HashSecret([]byte{1}, "new for "+a.positionalArg(0))
		}
		return c
	},
	"set-access": func(s *story, a *args) Command {
		c := &SetAccess{Share: cairn.ShareID(a.positionalArg(0)), Snapshot: cairn.SnapshotID(a.takeValue("snapshot", ""))}
		for _, rule := range a.pos[1:] {
			c.Rules = append(c.Rules, s.buildRule(a, c.Share, c.Snapshot, strings.Split(rule, ",")))
		}
		return c
	},
	"report":  (*story).buildReplicaReport,
	"reports": (*story).buildReportBatch,
	"add-replica": func(s *story, a *args) Command {
		return &AddReplica{Share: cairn.ShareID(a.positionalArg(0)), Replica: Placement{cairn.ReplicaID(a.positionalArg(1)), cairn.PoolID(a.positionalArg(2))}, IsAsync: a.hasFlag("async"), RetainOnFailure: a.hasFlag("retain")}
	},
	"remove-replica": func(s *story, a *args) Command {
		return &RemoveReplica{cairn.ReplicaID(a.positionalArg(0)), a.hasFlag("force"), a.hasFlag("verify")}
	},
	"resync": func(s *story, a *args) Command { return &ResyncReplica{cairn.ReplicaID(a.positionalArg(0))} },
	"mark-corrupt": func(s *story, a *args) Command {
		c := &MarkCorrupt{Replica: cairn.ReplicaID(a.positionalArg(0)), Finding: "it differs"}
		if r := s.m.View().Replica(c.Replica); r != nil {
			c.Node, c.Epoch = r.Node, r.Epoch-uint64(a.takeInt("epochs-behind"))
		}
		return c
	},
	"promote": func(s *story, a *args) Command {
		return &PromoteShare{cairn.ShareID(a.positionalArg(0)), cairn.ReplicaID(a.positionalArg(1)), s.nextTaskID(a), false, false}
	},
	"move": func(s *story, a *args) Command {
		return &MoveShare{
			Share: cairn.ShareID(a.positionalArg(0)), Task: s.nextTaskID(a), From: cairn.ReplicaID(a.positionalArg(1)), To: Placement{cairn.ReplicaID(a.positionalArg(2)), cairn.PoolID(a.positionalArg(3))}, Held: a.hasFlag("held"), Lost: a.hasFlag("lost"),
		}
	},
	"cut-over": func(s *story, a *args) Command {
		return &CutOver{Share: cairn.ShareID(a.positionalArg(0)), Move: cairn.TaskID(a.positionalArg(1))}
	},
	"advance-move": func(s *story, a *args) Command {
		c := &AdvanceMove{Node: cairn.NodeID(a.positionalArg(0)), Share: cairn.ShareID(a.positionalArg(1)), Move: cairn.TaskID(a.positionalArg(2)), Promotion: s.nextTaskID(a)}
		c.VerifiesFirst = a.hasFlag("verify")
		if c.Move == "current" {
			c.Move = s.m.View().Move(c.Share).ID
		}
		return c
	},
	"failover": (*story).buildFailover,
	"give-way": func(s *story, a *args) Command {
		to := *a
		to.pos = a.pos[1:]
		return &GiveWay{Node: cairn.NodeID(a.positionalArg(0)), To: s.buildFailover(&to).(*FailoverShares).Failovers[0]}
	},
	"put-aside": func(s *story, a *args) Command {
		c := &PutAside{
			Node: cairn.NodeID(a.positionalArg(0)), Replica: cairn.ReplicaID(a.positionalArg(1)), Epoch: uint64(a.parseSize(a.takeValue("epoch", "1"))),
			Keep: cairn.Divergence{Snapshot: cairn.SnapshotID(a.takeValue("keep", "")), Base: cairn.SnapshotID(a.takeValue("base", ""))},
		}
		return c
	},
}

func toShareIDs(names []string) (ids []cairn.ShareID) {
	for _, name := range names {
		ids = append(ids, cairn.ShareID(name))
	}
	return ids
}

// buildFailover parses "share:replica", with options such as
// ":sync~y1:window~3:keep~k1:epoch~2:forced". The epoch defaults to the share's current one.
func (s *story) buildFailover(a *args) Command {
	c := &FailoverShares{}
	for _, text := range a.pos {
		parts := strings.Split(text, ":")
		f := Failover{Share: cairn.ShareID(parts[0]), Replica: cairn.ReplicaID(parts[1]), Snapshot: "y1"}
		if share := s.m.View().Share(f.Share); share != nil {
			f.Epoch = s.m.View().Replica(share.Active).Epoch
		}
		f.Keep = cairn.SnapshotID("kept-by-" + string(f.Share) + "-" + formatCount(int64(f.Epoch)))
		for _, option := range parts[2:] {
			switch key, value, _ := strings.Cut(option, "~"); key {
			case "sync":
				f.Snapshot = cairn.SnapshotID(value)
			case "window":
				f.Window = a.parseSize(value) * second
			case "keep":
				f.Keep = cairn.SnapshotID(value)
			case "back":
				f.Back = cairn.Divergence{Snapshot: "newer-of-" + cairn.SnapshotID(f.Share), Base: cairn.SnapshotID(value)}
			case "epoch":
				f.Epoch = uint64(a.parseSize(value))
			case "forced":
				f.Forced = true
			default:
				a.t.Fatalf("failover: no such option: %s", option)
			}
		}
		c.Failovers = append(c.Failovers, f)
	}
	return c
}

func (s *story) nextTaskID(a *args) cairn.TaskID {
	s.tasks++
	return cairn.TaskID(a.takeValue("task", "t"+formatCount(int64(s.tasks))))
}

func (s *story) buildRule(a *args, share cairn.ShareID, snapshot cairn.SnapshotID, words []string) cairn.AccessRule {
	if len(words) < 3 {
		a.t.Fatalf("%s: want kind, client and level", a.verb)
	}
	s.rules++
	r := cairn.AccessRule{
		ID: cairn.RuleID(a.takeValue("id", "a"+formatCount(int64(s.rules)))), Share: share, Snapshot: snapshot,
		Kind: cairn.AccessKind(words[0]), Who: words[1], Level: cairn.AccessLevel(words[2]),
	}
	if r.IsAdmin, r.HasHome = r.Level == cairn.AccessAdmin, r.Level == cairn.AccessHome; r.IsAdmin || r.HasHome {
		r.Level = cairn.AccessRW
	}
	if r.Kind.HasSecret() && !slices.Contains(words, "secretless") {
		r.Secret = cairn.Secret{Salt: []byte{1}, Hash: hashOf(string(r.ID))}
	}
	r.Initiator, r.Consumer = a.takeValue("initiator", ""), a.takeValue("consumer", "")
	r.ReplaysWrites = a.takeValue("replays", "") != ""
	r.Machine, r.Network = a.takeValue("machine", ""), a.takeValue("network", "")
	if portals := a.takeValue("portals", ""); portals != "" {
		r.Portals = strings.Split(portals, ",")
	}
	if a.takeValue("incoming", "") != "" {
		r.IncomingOrder = 1
	}
	return r
}

func (s *story) buildCreateShare(a *args) Command {
	name := a.positionalArg(0)
	c := &CreateShare{
		Share: cairn.Share{
			ID: cairn.ShareID(a.takeValue("id", "s-"+name)), Project: cairn.ProjectID(a.takeValue("project", "web")), Name: name,
			Format: cairn.Format(a.takeValue("format", "files")), Protocol: cairn.Protocol(a.takeValue("protocol", "webdav")),
			Type: a.takeValue("type", "default"), Size: a.parseSize(a.takeValue("size", "10GiB")),
			Source: cairn.SnapshotID(a.takeValue("source", "")), CopyOf: cairn.ShareID(a.takeValue("copy-of", "")), Metadata: a.takePrefixed("meta"), Description: a.takeValue("description", ""),
			Network: cairn.ShareNetworkID(a.takeValue("network", "")), Pinned: a.hasFlag("pinned"), SectorSize: a.takeInt("sector"),
		},
		Replicas: []Placement{{cairn.ReplicaID(a.takeValue("replica", "r-"+name)), cairn.PoolID(a.takeValue("pool", "n1/fast"))}},
		Adopt:    a.takeValue("adopt", ""),
		Group:    cairn.GroupID(a.takeValue("group", "")),
		AnyType:  a.hasFlag("any-type"),
		Key:      takeNewKey(a),
	}
	if c.Adopt != "" {
		c.Task = s.nextTaskID(a)
	}
	c.Found.Epoch, c.Found.IsOnVolume = uint64(a.takeInt("found")), a.hasFlag("on-volume")
	c.Found.Key = cairn.VolumeKeyID(a.takeValue("found-key", ""))
	for _, name := range strings.FieldsFunc(a.takeValue("snapshots", ""), func(r rune) bool { return r == ',' }) {
		c.Found.Snapshots = append(c.Found.Snapshots, FoundSnapshot{ID: cairn.SnapshotID("p-" + name), Name: name, CutAt: second})
	}
	for i, pool := range strings.FieldsFunc(a.takeValue("replicas", ""), func(r rune) bool { return r == ',' }) {
		if i == 0 {
			c.Replicas[0].Pool = cairn.PoolID(pool)
			continue
		}
		id := fmt.Sprintf("%s-%d", c.Replicas[0].ID, i+1)
		c.Replicas = append(c.Replicas, Placement{cairn.ReplicaID(id), cairn.PoolID(pool)})
	}
	if a.hasFlag("nowhere") {
		c.Replicas = nil
	}
	return c
}

// buildRegisterPools parses "fast:100GiB", with options such as
// ":reserved~10:over~200:without~clone:proto~nfs:driver~zfs:fault~broken".
func (s *story) buildRegisterPools(a *args) Command {
	node := cairn.NodeID(a.positionalArg(0))
	c := &RegisterPools{Node: node}
	for _, text := range a.pos[1:] {
		parts := strings.Split(text, ":")
		pool := cairn.Pool{
			ID: cairn.MakePoolID(node, parts[0]), Node: node, Name: parts[0], Driver: "dir", Total: a.parseSize(parts[1]),
			OverSubscriptionPercent: 100, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV},
			Capabilities: []cairn.Capability{
				cairn.CapAdopt, cairn.CapAdoptSnapshot, cairn.CapClone, cairn.CapReplicate, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot, cairn.CapUsage,
			},
		}
		for _, option := range parts[2:] {
			key, value, _ := strings.Cut(option, "~")
			switch key {
			case "reserved":
				pool.ReservedPercent = a.parseSize(value)
			case "over":
				pool.OverSubscriptionPercent = a.parseSize(value)
			case "without":
				pool.Capabilities = slices.DeleteFunc(pool.Capabilities, func(c cairn.Capability) bool { return string(c) == value })
			case "with":
				pool.Capabilities = append(pool.Capabilities, cairn.Capability(value))
				slices.Sort(pool.Capabilities)
			case "proto":
				pool.Protocols = []cairn.Protocol{cairn.Protocol(value)}
			case "driver":
				pool.Driver = value
			case "node":
				pool.Node = cairn.NodeID(value)
			case "fault":
				pool.Fault = cairn.Fault{Code: cairn.FaultPool, Message: strings.ReplaceAll(value, "_", " ")}
			case "unsorted":
				slices.Reverse(pool.Capabilities)
			default:
				a.t.Fatalf("pools: no such option: %s", option)
			}
		}
		c.Pools = append(c.Pools, pool)
	}
	return c
}

// buildReplicaReport returns a report for the current generation and desired size, unless arguments
// override them.
func (s *story) buildReplicaReport(a *args) Command {
	c := &ReportReplica{Replica: cairn.ReplicaID(a.positionalArg(0)), Have: cairn.ReplicaHave{Presence: cairn.Presence(a.positionalArg(1))}}
	if r := s.m.View().Replica(c.Replica); r != nil {
		c.Node, c.Generation, c.Epoch, c.Have.Size = r.Node, r.Generation, r.Epoch, r.Want.Size
	}
	c.Node = cairn.NodeID(a.takeValue("node", string(c.Node)))
	c.Generation -= uint64(a.takeInt("behind"))
	c.Epoch -= uint64(a.takeInt("epochs-behind"))
	if size := a.takeValue("size", ""); size != "" {
		c.Have.Size = a.parseSize(size)
	}
	c.Have.Fault = parseFault(a.takeValue("fault", ""))
	c.RuleFault = parseFault(a.takeValue("rule-fault", ""))
	if refused := a.takeValue("refused", ""); refused != "" {
		c.Refused = []cairn.RuleID{cairn.RuleID(refused)}
	}
	if url := a.takeValue("url", ""); url != "" {
		c.Have.Locations = []cairn.ExportLocation{{URL: url, Preferred: true}}
	}
	c.Have.InSync, c.Have.Diverged = a.hasFlag("in-sync"), a.hasFlag("diverged")
	c.Have.SyncPoint = cairn.SnapshotID(a.takeValue("point", ""))
	c.Have.Sealed, c.Have.Synced = cairn.SnapshotID(a.takeValue("sealed", "")), cairn.SnapshotID(a.takeValue("synced", ""))
	c.Have.Kept, c.Have.Epoch = cairn.SnapshotID(a.takeValue("kept", "")), uint64(a.takeInt("epoch"))
	c.Have.History = cairn.ReplicaHistory{
		Term: uint64(a.takeInt("term")), Settled: uint64(a.takeInt("settled")), Changed: uint64(a.takeInt("changed")),
		IsSource: a.hasFlag("source"), IsPartial: a.hasFlag("partial"),
	}
	for _, word := range a.pos[2:] { // Each word has the form snapshot:presence[:fault].
		parts := strings.SplitN(word, ":", 3)
		if len(parts) == 1 {
			continue // The word is a flag, not a snapshot.
		}
		have := SnapshotHave{Snapshot: cairn.SnapshotID(parts[0]), Have: cairn.Presence(parts[1])}
		if len(parts) == 3 {
			have.Fault = parseFault(parts[2])
		}
		c.Snapshots = append(c.Snapshots, have)
	}
	return c
}

// buildReportBatch parses several reports of one node: "node
// replica:presence[:generations-behind]…".
func (s *story) buildReportBatch(a *args) Command {
	c := &ReportReplicas{Node: cairn.NodeID(a.positionalArg(0))}
	for _, word := range a.pos[1:] {
		parts := strings.SplitN(word, ":", 3)
		one := ReportReplica{Node: c.Node, Replica: cairn.ReplicaID(parts[0]), Have: cairn.ReplicaHave{Presence: cairn.Presence(parts[1])}}
		if r := s.m.View().Replica(one.Replica); r != nil {
			one.Node, one.Generation, one.Epoch, one.Have.Size = r.Node, r.Generation, r.Epoch, r.Want.Size
		}
		if len(parts) == 3 {
			behind, err := strconv.ParseUint(parts[2], 10, 64)
			if err != nil {
				a.t.Fatalf("reports: %q: %v", word, err)
			}
			one.Generation -= behind
		}
		c.Reports = append(c.Reports, one)
	}
	return c
}

// parseFault parses "code/message".
func parseFault(text string) cairn.Fault {
	code, message, _ := strings.Cut(text, "/")
	return cairn.Fault{Code: cairn.FaultCode(code), Message: message}
}
