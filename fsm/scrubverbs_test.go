package fsm

import (
	"fmt"

	"github.com/cairn-storage/cairn"
)

// scrubVerbs maps the test script verbs of scrubs to their command builders.
var scrubVerbs = map[string]func(*story, *args) Command{
	"scrub": func(_ *story, a *args) Command {
		return &StartScrub{Share: cairn.ShareID("s-" + a.positionalArg(0)), Task: cairn.TaskID(a.positionalArg(1)), Node: cairn.NodeID(a.takeValue("node", ""))}
	},
	"compared": func(s *story, a *args) Command {
		r := s.m.View().Replica(cairn.ReplicaID(a.positionalArg(0)))
		return &ReportComparison{
			Node: r.Node, Replica: r.ID, StartedAt: r.Verification.StartedAt, Against: s.m.View().Share(r.Share).Active,
			Snapshot: cairn.SnapshotID(a.takeValue("snapshot", "")), Obstacle: a.takeValue("obstacle", ""), Difference: a.takeValue("difference", ""),
		}
	},
	"verified": func(s *story, a *args) Command {
		task := s.m.View().TaskByID(cairn.TaskID(a.positionalArg(0)))
		return &FinishVerification{Node: s.m.View().Replica(s.m.View().Share(task.Share).Active).Node, Share: task.Share, Task: task.ID}
	},
	"checksums": func(_ *story, a *args) Command {
		c := &ReportChecksums{
			Replica: cairn.ReplicaID(a.positionalArg(0)), Node: cairn.NodeID(a.takeValue("node", "n1")),
			RepairedBytes: a.takeInt("repaired"), BypassedBytes: a.takeInt("bypassed"), IsComputing: a.hasFlag("computing"),
			HasNewSpares: a.hasFlag("spares"),
		}
		snapshot, at := cairn.SnapshotID(a.takeValue("snapshot", "")), a.takeInt("found")*second
		for key, list := range map[string]*cairn.DamageList{"lost": &c.Lost, "unverified": &c.Unverified} {
			if offset := a.takeInt(key); offset > 0 {
				*list = cairn.DamageList{{Snapshot: snapshot, At: at, Blocks: cairn.Differences{Bytes: 4096, Ranges: []cairn.ByteRange{{Offset: offset, Length: 4096}}}}}
			}
		}
		return c
	},
	"scrubbed": func(_ *story, a *args) Command {
		c := &ReportScrub{
			Task: cairn.TaskID(a.positionalArg(0)), Node: cairn.NodeID(a.takeValue("node", "n1")), Obstacle: a.takeValue("obstacle", ""), IsComplete: a.hasFlag("complete"),
			Progress: cairn.ScrubProgress{Offset: a.takeInt("offset"), Copies: 3},
		}
		if id := a.takeValue("repaired", ""); id != "" {
			c.Progress.RepairedBytes, c.Progress.RepairedReplicas = 4096, []cairn.ReplicaID{cairn.ReplicaID(id)}
		}
		for i := range a.takeInt("differences") {
			c.Progress.Differences.Add(cairn.ByteRange{Offset: (i + i/2) * 4096, Length: 4096})
		}
		return c
	},
}

func renderScrubState(s *cairn.ScrubState) (text string) {
	if s.Current.Task != "" {
		text += fmt.Sprintf(", scrub %s at %d", s.Current.Task, s.Current.Progress.Offset)
	}
	if s.Last.Task != "" {
		text += fmt.Sprintf(", scrub %s ended at %ds", s.Last.Task, s.Last.EndedAt/second)
	}
	if s.Differences.Bytes > 0 {
		text += fmt.Sprintf(", %d bytes differ since %ds", s.Differences.Bytes, s.DifferentSince/second)
	}
	for _, d := range s.Damage {
		text += ", lost " + d.Blocks.String()
	}
	if len(s.Computing) > 0 {
		text += fmt.Sprint(", computing ", s.Computing)
	}
	return text
}

// randomScrubCommand starts, advances or cancels a scrub of a volume.
func (h *history) randomScrubCommand(v *View, primary *cairn.Replica) Command {
	node, task := cairn.NodeID(h.pickOne(string(primary.Node), string(primary.Node), "n2", "")), v.RunningScrub(primary.Share)
	switch {
	case task == nil || h.withProbability(20):
		return &StartScrub{Node: node, Share: primary.Share, Task: cairn.TaskID(h.uniqueID("t"))}
	case h.withProbability(10):
		return &StopTask{Share: primary.Share, Task: task.ID}
	}
	return &ReportScrub{Node: node, Task: task.ID, IsComplete: h.withProbability(30), Progress: cairn.ScrubProgress{
		Offset: h.rng.Int64N(4), RepairedReplicas: []cairn.ReplicaID{h.randomReplica(primary.Share)}, Differences: cairn.Differences{Bytes: h.rng.Int64N(2)},
	}}
}
