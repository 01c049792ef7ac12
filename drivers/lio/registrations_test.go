package lio

import (
	"errors"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestParseRegistrations(t *testing.T) {
	const (
		a, b     = "iSCSI Node: iqn.a,i,0x00023d000001 Key: 0x00000000000000a1 PRgen: 0x00000000\n", "iSCSI Node: iqn.b,i,0x00023d000002 Key: 0xff000000000000b2 PRgen: 0x00000001\n"
		port     = "fc Node: 20:00:00:00:00:00:00:01 Key: 0x0000000000000007 PRgen: 0x00000002\n"
		holderB  = "SPC-3 Reservation: iSCSI Initiator: iqn.b,i,0x00023d000002"
		type5    = "SPC-3 Reservation Type: Write Exclusive Access, Registrants Only"
		noHolder = "No SPC-3 Reservation holder"
	)
	first := cairn.Registration{Initiator: "iqn.a", ISID: "00023d000001", Key: 0xa1}
	second := func(key uint64) cairn.Registration {
		return cairn.Registration{Initiator: "iqn.b", ISID: "00023d000002", Key: key, HeldType: 5}
	}
	for name, test := range map[string]struct {
		list, holder, reservationType string
		want                          []cairn.Registration // nil for an error
	}{
		"no reservation":     {a, noHolder, noHolder, []cairn.Registration{first}},
		"reservation":        {b + a, holderB, type5, []cairn.Registration{first, second(0xff000000000000b2)}},
		"list is truncated":  {a, holderB, type5, []cairn.Registration{first, second(unknownKey)}},
		"malformed ISID":     {a + "iSCSI Node: iqn.c,i,0xa,tpgt=2 Key: 0x0000000000000001 PRgen: 0x00000001\n", noHolder, noHolder, []cairn.Registration{first}},
		"two ports, no ISID": {port + port, "SPC-3 Reservation: fc Initiator: 20:00:00:00:00:00:00:01", type5, []cairn.Registration{{Initiator: "20:00:00:00:00:00:00:01", Key: 7, HeldType: 5}}},
		"unknown type":       {b, holderB, "SPC-3 Reservation Type: Unknown SPC-3 PR Type", nil},
		"unknown holder":     {b, "Passthrough", type5, nil},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := parseRegistrations("SPC-3 PR Registrations:\n"+test.list, test.holder, test.reservationType)
			if !slices.Equal(got, test.want) || (err != nil) != (test.want == nil) {
				t.Errorf("got %+v, %v; want %+v", got, err, test.want)
			}
		})
	}
}

// The simulator ignores restored registrations, as the kernel does with one that matches no ACL.
func TestTargetDoesNotStartWithoutItsReservation(t *testing.T) {
	k := newFakeConfigfs(t)
	s, err := newServer(t, k)
	if err != nil {
		t.Fatal(err)
	}
	cfg := newTargetConfig("holder", "fenced")
	cfg.Registrations = []cairn.Registration{{Initiator: cfg.Hosts[0].Initiator, Key: 1, HeldType: 5}}
	if err := s.Open(t.Context(), cfg); !errors.Is(err, cairn.ErrPrecondition) || len(listTargetsAndDisks(t, k)) > 0 {
		t.Errorf("got %v, and the objects %q", err, listTargetsAndDisks(t, k))
	}
}
