package lio

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn/drivers/iscsi"
)

// TestRestartRetainsReservation checks which disks with a reservation a new process uses again.
func TestRestartRetainsReservation(t *testing.T) {
	const holderFile = "core/fileio_3260/v1/pr/res_holder"
	for name, test := range map[string]struct {
		change   func(*iscsi.Door)
		wantKept bool
	}{
		"same volume":   {func(*iscsi.Door) {}, true},
		"another epoch": {func(d *iscsi.Door) { d.Epoch++ }, false},
		"replaced file": {func(d *iscsi.Door) { d.FileID = "other" }, false},
		"only readers":  {func(d *iscsi.Door) { d.Name += ".ro" }, false},
		"too late":      {func(*iscsi.Door) { time.Sleep(retainFor + time.Second) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				k := newKernel(t)
				s, err := newServer(t, k)
				if err != nil {
					t.Fatal(err)
				}
				door := doorFor("holder", "fenced")
				openDoor(t, s, door)
				reservation := "SPC-3 Reservation: iSCSI Initiator: " + door.Hosts[0].Initiator + ",i,0x800000000001"
				k.nodes[holderFile] = reservation
				if s, err = newServer(t, k); err != nil || k.nodes[groupOf(door.Name)+"/enable"] != "0" {
					t.Fatalf("after the restart the target is not paused: %v", err)
				}
				if !s.isRetained(door.Disk.Serial) { // its lock also orders the reads above before the expiry
					t.Fatal("after the restart the target is not retained")
				}
				test.change(&door)
				openDoor(t, s, door)
				time.Sleep(2 * retainFor)
				if kept := k.nodes[holderFile] == reservation; kept != test.wantKept || k.nodes[groupOf(door.Name)+"/enable"] != "1" {
					t.Errorf("reservation kept: %t, want %t; objects %q", kept, test.wantKept, made(t, k))
				}
			})
		})
	}
}
