package replica

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// slowPuller calls wait before each request.
type slowPuller struct {
	Puller
	wait func()
}

func (p slowPuller) Pull(ctx context.Context, node cairn.NodeID, request PullRequest, take func(Offer, io.Reader) error) (Offer, error) {
	p.wait()
	return p.Puller.Pull(ctx, node, request, take)
}

func TestLagIsReportedDuringTransfer(t *testing.T) {
	for name, test := range map[string]struct {
		maxRPO, transfer time.Duration
		want             string
	}{
		"short":          {0, 35 * time.Second, ""},
		"long":           {0, 65 * time.Second, "more than 1m0s behind"},
		"beyond max_rpo": {30 * time.Second, 35 * time.Second, "max_rpo of 30s"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newVolumeFleet(t)
				f.mustApply(t, &fsm.CreateType{Type: cairn.ShareType{
					Name: "auto", Format: cairn.FormatBlock, Replication: cairn.ReplicationDR, Failover: cairn.FailoverAuto, MaxRPO: int64(test.maxRPO),
				}})
				f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "auto"})
				f.awaitStandby("v2")
				standby, reports, got := f.nodes["node-2"], make(chan error, 10), ""
				standby.actor.cfg.ObserveReplication = func(_ cairn.ReplicaID, err error) { reports <- err }
				standby.actor.cfg.Puller = slowPuller{standby.actor.cfg.Puller, func() {
					select {
					case err := <-reports:
						got = err.Error()
					case <-time.After(test.transfer):
					}
				}}
				f.reconcileNode(standby)
				if (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
					t.Errorf("reported %q during the transfer, want %q", got, test.want)
				}
			})
		})
	}
}
