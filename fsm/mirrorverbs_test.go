package fsm

import (
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
)

// mirrorVerbs maps the test script verbs of a primary to their command builders. They use the
// current node, epoch and version, unless arguments override them.
var mirrorVerbs = map[string]func(*story, *args) Command{
	"first-wrapping-key": func(*story, *args) Command { return &SetWrappingKey{Next: testWrappingKey} },
	"rotate-key": func(_ *story, a *args) Command {
		return &SetWrappingKey{Previous: a.positionalArg(0), Next: a.positionalArg(1)}
	},
	"rewrap": func(_ *story, a *args) Command {
		return &RewrapVolumeKeys{Keys: []cairn.VolumeKey{{ID: cairn.VolumeKeyID(a.positionalArg(0)), WrappedBy: a.positionalArg(1), Wrapped: []byte("again")}}}
	},
	"advance-encryption": func(s *story, a *args) Command {
		r := s.m.View().Replica(cairn.ReplicaID(a.positionalArg(0)))
		set := s.m.View().MirrorSet(r.Share)
		c := &AdvanceEncryption{
			Node: r.Node, Replica: r.ID, Base: set.Encryption.Base, From: cairn.EncryptionStage(a.positionalArg(1)),
			IsDone: a.hasFlag("done"), Term: set.Term - uint64(a.takeInt("terms-behind")), Percent: int64(a.takeInt("percent")),
		}
		if code := a.takeValue("fault", ""); code != "" {
			c.Fault = cairn.Fault{Code: cairn.FaultCode(code), Message: "the pool is full"}
		}
		return c
	},
	"register": buildSetRegistrations,
	"claim": func(s *story, a *args) Command {
		r := s.m.View().Replica(cairn.ReplicaID(a.positionalArg(0)))
		return &ClaimMirrors{Node: cairn.NodeID(a.takeValue("node", string(r.Node))), Replica: r.ID, Epoch: r.Epoch - uint64(a.takeInt("epochs-behind"))}
	},
	"mirrors": func(s *story, a *args) Command {
		r := s.m.View().Replica(cairn.ReplicaID(a.positionalArg(0)))
		c := &ChangeMirrors{
			Node: cairn.NodeID(a.takeValue("node", string(r.Node))), Replica: r.ID, Version: s.m.View().MirrorSet(r.Share).Version - uint64(a.takeInt("behind")),
			Reason: a.takeValue("reason", ""), IsLoss: a.hasFlag("loss"), IsFlushed: a.hasFlag("flushed"), IsRescanned: a.hasFlag("rescanned"),
			Disqualify: cairn.ReplicaID(a.takeValue("disqualify", "")), Successor: cairn.ReplicaID(a.takeValue("successor", "")),
		}
		for id := range strings.FieldsFuncSeq(a.takeValue("members", ""), func(r rune) bool { return r == ',' }) {
			c.Mirrors = append(c.Mirrors, cairn.ReplicaID(id))
		}
		return c
	},
}

func renderMirrorSet(s *cairn.MirrorSet) string {
	text := fmt.Sprintf("mirrors of %s: term %d version %d, members %v of at least %d", s.Share, s.Term, s.Version, s.Members, s.MinCopies)
	if s.IsEnded {
		text += fmt.Sprintf(", ended (closing: %t)", s.IsClosing)
	}
	if s.IsConverting() {
		text += fmt.Sprintf(", converting to %d", s.TargetCopies)
	}
	if len(s.Eligible) > 0 {
		text += fmt.Sprintf(", eligible %v", s.Eligible)
	}
	if s.Losses > 0 {
		text += fmt.Sprintf(", losses %d", s.Losses)
	}
	if e := s.Encryption; e.Stage != "" {
		text += fmt.Sprintf(", encryption %s with base %s", e.Stage, e.Base)
	}
	if s.RegistrationsVersion > 0 {
		text += fmt.Sprintf(", registrations %v in version %d", s.Registrations, s.RegistrationsVersion)
	}
	if s.NeedsRescan {
		text += ", needs a rescan"
	}
	if s.BlockedAt != 0 {
		text += fmt.Sprintf(", blocked since %ds", s.BlockedAt/second)
	}
	return text + renderScrubState(&s.Scrub)
}
