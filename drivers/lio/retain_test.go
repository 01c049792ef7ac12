package lio

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn/drivers/iscsi"
)

// TestRestartRetainsReservation checks when a new process reuses a disk that has a reservation.
func TestRestartRetainsReservation(t *testing.T) {
	const holderFile = "core/fileio_3260/v1/pr/res_holder"
	for name, test := range map[string]struct {
		change   func(*iscsi.TargetConfig)
		wantKept bool
	}{
		"same volume":   {func(*iscsi.TargetConfig) {}, true},
		"another epoch": {func(d *iscsi.TargetConfig) { d.Epoch++ }, false},
		"replaced file": {func(d *iscsi.TargetConfig) { d.FileID = "other" }, false},
		"only readers":  {func(d *iscsi.TargetConfig) { d.Name += ".ro" }, false},
		"too late":      {func(*iscsi.TargetConfig) { time.Sleep(retainFor + time.Second) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				k := newFakeConfigfs(t)
				s, err := newServer(t, k)
				if err != nil {
					t.Fatal(err)
				}
				cfg := newTargetConfig("holder", "fenced")
				mustOpenTarget(t, s, cfg)
				reservation := "SPC-3 Reservation: iSCSI Initiator: " + cfg.Hosts[0].Initiator + ",i,0x800000000001"
				k.nodes[holderFile] = reservation
				if s, err = newServer(t, k); err != nil || k.nodes[portalGroupPath(cfg.Name)+"/enable"] != "0" {
					t.Fatalf("after the restart the target is not paused: %v", err)
				}
				// hasRetainedTarget takes the server's lock, which also keeps the test's earlier
				// reads of k.nodes from racing with the expiry timer.
				if !s.hasRetainedTarget(cfg.Disk.Serial) {
					t.Fatal("after the restart the target is not retained")
				}
				test.change(&cfg)
				mustOpenTarget(t, s, cfg)
				time.Sleep(2 * retainFor)
				if kept := k.nodes[holderFile] == reservation; kept != test.wantKept || k.nodes[portalGroupPath(cfg.Name)+"/enable"] != "1" {
					t.Errorf("reservation kept: %t, want %t; objects %q", kept, test.wantKept, listTargetsAndDisks(t, k))
				}
			})
		})
	}
}
