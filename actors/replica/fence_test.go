package replica

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

// The Fencer makes a replica read-only and unexports it when the node may no longer serve it. Once
// the node may serve it again, the Fencer wakes the actor, which exports it.
func TestFencerUnexportsWithoutLease(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.advanceOneSyncInterval()
	m := f.nodes["node-1"]
	var woken []actors.Key
	fencer := &Fencer{
		Actor: m.actor, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV}, Wake: func(key actors.Key) { woken = append(woken, key) },
		Guard: &Guard{Node: m.id, Viewer: f.testState, LeaseValid: func() bool { return !m.isPartitioned }},
	}
	fencer.fenceForbiddenExports(t.Context())
	if f.writableNode() != m {
		t.Fatal("the replica was fenced although the node holds a lease")
	}
	m.isPartitioned = true
	for range 2 {
		fencer.fenceForbiddenExports(t.Context())
	}
	if len(m.exporter.specs) != 0 || !m.disk.objects["r1"].Sealed || len(woken) != 0 {
		t.Errorf("without a lease: %d exports, sealed %t, woken %v", len(m.exporter.specs), m.disk.objects["r1"].Sealed, woken)
	}
	m.isPartitioned = false
	fencer.fenceForbiddenExports(t.Context())
	if len(woken) != 1 || woken[0].ID != "r1" {
		t.Errorf("woken %v", woken)
	}
	f.reconcileAllUntilStable()
	if f.writableNode() != m {
		t.Error("the share was not exported again")
	}
}

func TestFencerSealsOnlyAfterTheServiceAddressIsGone(t *testing.T) {
	for name, returns := range map[string]bool{"the lease returns meanwhile": true, "the lease stays lost": false} {
		t.Run(name, func(t *testing.T) {
			f := newFleet(t, 2, cairn.FailoverAuto)
			f.advanceOneSyncInterval()
			m := f.nodes["node-1"]
			for id, spec := range m.exporter.specs {
				spec.Fenced, spec.Address = true, netip.MustParsePrefix("10.0.0.9/24")
				m.exporter.specs[id] = spec
			}
			m.actor.InvalidateExports(cairn.ProtocolWebDAV)
			fencer := &Fencer{
				Actor: m.actor, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV}, Wake: func(actors.Key) {},
				Guard: &Guard{Node: m.id, Viewer: f.testState, LeaseValid: func() bool { return returns && len(m.exporter.specs) == 0 }},
			}
			fencer.fenceForbiddenExports(t.Context())
			if isSealed := m.disk.objects["r1"].Sealed; len(m.exporter.specs) != 0 || isSealed == returns {
				t.Errorf("%d exports, sealed: %t", len(m.exporter.specs), isSealed)
			}
		})
	}
}

// The Fencer unexports the share even if the pool does not respond.
func TestFencerUnexportsDespiteBrokenPool(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.advanceOneSyncInterval()
	m := f.nodes["node-1"]
	m.disk.broken = true
	fencer := &Fencer{Actor: m.actor, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV}, Wake: func(actors.Key) {}, Guard: rejectingGuard{errors.New("no")}}
	fencer.fenceForbiddenExports(t.Context())
	if len(m.exporter.specs) != 0 {
		t.Error("still served")
	}
}

type rejectingGuard struct{ reason error }

func (g rejectingGuard) Check(cairn.ReplicaID, uint64) error { return g.reason }

func TestUnreachableExportAwaitsLatePool(t *testing.T) {
	for name, test := range map[string]struct {
		reason          error
		wait            time.Duration
		rules           int
		isFenced, stays bool
	}{
		"late pool":          {reason: errPoolMissing, wait: time.Hour, stays: true},
		"too late":           {reason: errPoolMissing},
		"reachable":          {reason: errPoolMissing, wait: time.Hour, rules: 1},
		"automatic failover": {reason: errPoolMissing, wait: time.Hour, isFenced: true},
		"promoted elsewhere": {reason: cairn.ErrStale, wait: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFleet(t, 2, cairn.FailoverAuto)
			f.advanceOneSyncInterval()
			m := f.nodes["node-1"]
			for id, spec := range m.exporter.specs {
				spec.Rules, spec.Fenced = make([]cairn.AccessRule, test.rules), test.isFenced
				m.exporter.specs[id] = spec
			}
			m.actor.InvalidateExports(cairn.ProtocolWebDAV)
			fencer := &Fencer{Actor: m.actor, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV}, Guard: rejectingGuard{test.reason}, AwaitPoolsUntil: time.Now().Add(test.wait)}
			fencer.fenceForbiddenExports(t.Context())
			if stays := len(m.exporter.specs) > 0; stays != test.stays {
				t.Errorf("the export stays: %t, want %t", stays, test.stays)
			}
		})
	}
}

func TestOnlyGatedSharesOnVolumesAwaitTheLease(t *testing.T) {
	onVolume, address := drivers.ExportSpec{Primary: &mirror.Primary{}, Fenced: true}, netip.MustParsePrefix("10.0.0.9/24")
	addressed, ungated, native := onVolume, onVolume, onVolume
	addressed.Address, ungated.Fenced, native.Primary = address, false, nil
	for name, test := range map[string]struct {
		protocol cairn.Protocol
		spec     drivers.ExportSpec
		reason   error
		want     bool
	}{
		"SMB":                       {cairn.ProtocolSMB, addressed, errNoLease, true},
		"a shared NFS server":       {cairn.ProtocolNFS, onVolume, errNoLease, true},
		"a dedicated NFS server":    {cairn.ProtocolNFS, addressed, errNoLease, false},
		"no gate":                   {cairn.ProtocolSMB, ungated, errNoLease, false},
		"an asynchronous share":     {cairn.ProtocolSMB, native, errNoLease, false},
		"iSCSI":                     {cairn.ProtocolISCSI, onVolume, errNoLease, false},
		"a missing pool":            {cairn.ProtocolSMB, onVolume, cairn.ErrUnavailable, false},
		"another replica took over": {cairn.ProtocolSMB, onVolume, cairn.ErrStale, false},
	} {
		if got := canAwaitLease(test.protocol, test.spec, test.reason); got != test.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
