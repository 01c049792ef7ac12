package iscsi

import (
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

const volume = "01a29a27-49b9-7d34-90a8-fafa49850716"

func testSecret(id cairn.RuleID) string { return "secret of " + string(id) }

func newHostRule(id cairn.RuleID, level cairn.AccessLevel) cairn.AccessRule {
	return cairn.AccessRule{
		ID: id, Kind: cairn.AccessHost, Who: string(id), Initiator: "iqn.2020-01.org.example:" + string(id), Level: level,
		Secret: cairn.HashSecret([]byte{1}, testSecret(id)),
	}
}

func newSpec(rules ...cairn.AccessRule) drivers.ExportSpec {
	return drivers.ExportSpec{ID: drivers.ExportID{Replica: "r1"}, Share: volume, Epoch: 3, Rules: rules}
}

// TestNamesAreStable pins the disk identifiers and target names. Hosts store them in their
// configuration, so no release may change them.
func TestNamesAreStable(t *testing.T) {
	spec := newSpec()
	if got, want := DiskOf(spec), (Disk{Serial: volume, NAA: "600140501a29a2749b97d3490a8fafa4"}); got != want {
		t.Errorf("disk %+v, want %+v", got, want)
	}
	urls := func(spec drivers.ExportSpec) (all []string) {
		for _, at := range Locations(spec, []netip.AddrPort{netip.MustParseAddrPort("10.0.0.1:3260"), netip.MustParseAddrPort("[fd00::1]:3260")}) {
			all = append(all, at.URL)
		}
		return all
	}
	name := "/iqn.2026-12.io.github.cairn-storage:" + volume
	if got, want := urls(spec), []string{
		"iscsi://10.0.0.1:3260" + name + "/1", "iscsi://[fd00::1]:3260" + name + "/1", "iscsi://10.0.0.1:3260" + name + ".ro/1", "iscsi://[fd00::1]:3260" + name + ".ro/1",
	}; !slices.Equal(got, want) {
		t.Errorf("locations %q, want %q", got, want)
	}
	spec.ReadOnly, spec.Address = true, netip.MustParsePrefix("10.0.0.9/24")
	if got, want := urls(spec), []string{"iscsi://10.0.0.9:3260" + name + ".ro/1"}; !slices.Equal(got, want) {
		t.Errorf("at a service address: %q, want %q", got, want)
	}
}

func TestTargetsGroupHostsByAccessLevel(t *testing.T) {
	denied := newHostRule("gone", cairn.AccessRW)
	denied.State = cairn.RuleDenying
	targets, err := Targets(newSpec(newHostRule("w1", cairn.AccessRW), newHostRule("r1", cairn.AccessRO), denied, newHostRule("w2", cairn.AccessRW)), testSecret)
	if err != nil {
		t.Fatal(err)
	}
	login := func(id cairn.RuleID) Host {
		return Host{Initiator: "iqn.2020-01.org.example:" + string(id), CHAP: cairn.AttachmentCHAP(id, testSecret(id))}
	}
	want := []Target{{Name: Prefix + volume, Hosts: []Host{login("w1"), login("w2")}}, {Name: Prefix + volume + ".ro", ReadOnly: true, Hosts: []Host{login("r1")}}}
	if !reflect.DeepEqual(targets, want) {
		t.Errorf("got  %+v\nwant %+v", targets, want)
	}
	frozen := newSpec(newHostRule("w1", cairn.AccessRW))
	frozen.ReadOnly = true
	if targets, err = Targets(frozen, testSecret); err != nil || len(targets) != 1 || !targets[0].ReadOnly {
		t.Errorf("a read-only volume: %+v, %v", targets, err)
	}
	if targets, err = Targets(newSpec(), testSecret); err != nil || len(targets) != 0 {
		t.Errorf("a volume that is not attached: %+v, %v", targets, err)
	}
}

func TestTargetsRejectsInvalidSpecs(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*drivers.ExportSpec)
		want   error
	}{
		"no volume":              {func(s *drivers.ExportSpec) { s.Share = "" }, cairn.ErrInvalid},
		"a standby":              {func(s *drivers.ExportSpec) { s.Standby = true }, cairn.ErrNotSupported},
		"an address":             {func(s *drivers.ExportSpec) { s.Rules[0].Kind = cairn.AccessIP }, cairn.ErrInvalid},
		"no initiator":           {func(s *drivers.ExportSpec) { s.Rules[0].Initiator = "" }, cairn.ErrInvalid},
		"invalid initiator name": {func(s *drivers.ExportSpec) { s.Rules[0].Initiator = "iqn.a,b" }, cairn.ErrInvalid},
		"no level":               {func(s *drivers.ExportSpec) { s.Rules[0].Level = "" }, cairn.ErrInvalid},
		"no secret":              {func(s *drivers.ExportSpec) { s.Rules[0].Secret = cairn.Secret{} }, cairn.ErrInvalid},
		"another's secret":       {func(s *drivers.ExportSpec) { s.Rules[0].Secret = newHostRule("other", cairn.AccessRW).Secret }, cairn.ErrInvalid},
	} {
		t.Run(name, func(t *testing.T) {
			spec := newSpec(newHostRule("w1", cairn.AccessRW))
			c.change(&spec)
			if _, err := Targets(spec, testSecret); !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
		})
	}
}

func TestCheckDiskSize(t *testing.T) {
	spec := newSpec()
	spec.Size = 10 << 20
	for _, c := range []struct {
		name   string
		size   int64
		device bool
		want   error
	}{
		{"a file", 10 << 20, false, nil},
		{"file larger than the volume", 20 << 20, false, nil},
		{"a device", 10 << 20, true, nil},
		{"device rounded up to extents", 12 << 20, true, cairn.ErrNotSupported},
		{"disk smaller than the volume", 8 << 20, false, cairn.ErrPrecondition},
		{"nothing", 0, false, cairn.ErrPrecondition},
	} {
		if err := checkDiskSize(spec, c.size, c.device); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
	spec.Size = 0 // Snapshots have no size in their spec.
	if err := checkDiskSize(spec, 12<<20, true); err != nil {
		t.Errorf("a snapshot: %v", err)
	}
}

func TestServiceAddressNeedsWildcardListener(t *testing.T) {
	spec := newSpec()
	spec.Address = netip.MustParsePrefix("10.0.0.9/24")
	for listen, want := range map[string]error{"0.0.0.0:3260": nil, "10.0.0.1:3260": cairn.ErrNotSupported, "[::]:3260": cairn.ErrNotSupported} {
		e := NewExporter(Config{Listen: []netip.AddrPort{netip.MustParseAddrPort(listen)}})
		if err := e.checkServiceAddress(spec); !errors.Is(err, want) {
			t.Errorf("listening on %s: %v, want %v", listen, err, want)
		}
	}
}
