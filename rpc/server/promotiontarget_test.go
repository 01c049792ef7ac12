package server

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestPromotionAvoidsSlowDisk(t *testing.T) {
	for name, test := range map[string]struct {
		to         string
		isOptional bool
		want       int // the target's node, or 0 for a rejection
	}{
		"the cluster chooses": {want: 3},
		"an operator chooses": {to: "n2", want: 2},
		"optional, and slow":  {to: "n2", isOptional: true},
		"optional, and fit":   {to: "n3", isOptional: true, want: 3},
	} {
		t.Run(name, func(t *testing.T) {
			f := newMirrorFixture(t)
			f.keepMirrors("n2", "n3")
			f.mustApply(&fsm.ReportSlowPool{Pool: f.machine.View().Replica(mirrorOn(2)).Pool, IsSlow: true})
			_, err := f.api.Replicas().PromoteShare(t.Context(), &pb.PromoteShareRequest{Share: "volume/db", Replica: test.to, IsOptional: test.isOptional})
			switch task := f.machine.View().RunningPromotion(mirroredVolume); {
			case test.want == 0 && (task != nil || !errors.Is(err, cairn.ErrPrecondition) || !strings.Contains(err.Error(), "its disk is slow")):
				t.Errorf("task %+v, error %v; want a rejection", task, err)
			case test.want != 0 && (err != nil || task.Replica != mirrorOn(test.want)):
				t.Errorf("task %+v, error %v; want a promotion on n%d", task, err, test.want)
			}
		})
	}
}

func TestWhyNamesAvoidedStandby(t *testing.T) {
	const line = "avoided: other replicas take over first: its disk is slow"
	f := newMirrorFixture(t)
	f.keepMirrors("n2", "n3")
	f.mustApply(&fsm.ReportSlowPool{Pool: f.machine.View().Replica(mirrorOn(2)).Pool, IsSlow: true})
	why, err := f.api.Cluster().Why(t.Context(), &pb.WhyRequest{Resource: "volume/db"})
	if text := formatExplanation(why); err != nil || strings.Count(text, line) != 1 {
		t.Errorf("%s%v; want once: %s", text, err, line)
	}
}

// waitingFailover is the Replication of a leader that has a reason to wait.
type waitingFailover struct{ Replication }

func (waitingFailover) Waits(cairn.ShareID) string { return "the leader's reason" }

func TestWhyOnFollowerHasReasonOfLeader(t *testing.T) {
	f := newMirrorFixture(t)
	f.keepMirrors("n2", "n3")
	f.setNodeDown("n1") // The fixture's leader still responds.
	f.nodeByName("n1").server.cfg.Replication = waitingFailover{}
	why, err := f.adminClient("n2").Cluster().Why(t.Context(), &pb.WhyRequest{Resource: "volume/db"})
	if text := formatExplanation(why); err != nil || !strings.Contains(text, "the leader's reason") {
		t.Errorf("%s%v", text, err)
	}
}
