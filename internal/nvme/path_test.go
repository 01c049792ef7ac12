package nvme

import (
	"errors"
	"net/netip"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/nvme/initiator"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
)

// The controller must survive each of these, because a host reconnects only after a delay.
func TestPathFollowsExport(t *testing.T) {
	setGuard := func(err error) func(*fixture) {
		return func(f *fixture) { f.change(func(s *state) { s.guardErr = err }) }
	}
	nextEpoch := func(f *fixture) { f.spec.Epoch++; f.publish() }
	for name, c := range map[string]struct{ stop, resume func(*fixture) }{
		"unexport": {func(f *fixture) { f.must(f.target.Unexport(f.Context(), f.spec.ID)) }, (*fixture).publish},
		"fence":    {func(f *fixture) { f.must(f.target.Fence(f.Context(), f.spec.ID.Replica, f.spec.Epoch+1)) }, nextEpoch},
		"lease":    {setGuard(cairn.ErrUnavailable), setGuard(nil)},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(f *fixture) {
				host, start := f.connect(writer), time.Now()
				f.must(f.write(host, "first"))
				c.stop(f)
				f.expect("write", f.write(host, "stale"), wire.PathInaccessible)
				f.expect("read", host.Read(f.Context(), sector(""), 0), wire.PathInaccessible)
				f.expect("flush", host.Flush(f.Context()), wire.PathInaccessible)
				f.awaitPath(host, false)
				f.checkOnDisk("first")
				c.resume(f)
				f.awaitPath(host, true)
				f.must(f.write(host, "second"))
				if f.checkOnDisk("second"); time.Since(start) > retryInterval {
					f.Errorf("the host has waited for %v", time.Since(start))
				}
			})
		})
	}
}

func TestNodeWithoutExportIsAnInaccessiblePath(t *testing.T) {
	inBubble(t, func(f *fixture) {
		f.must(f.target.Unexport(f.Context(), f.spec.ID))
		host := f.connect(writer)
		namespace, err := host.Namespace(f.Context())
		f.must(err)
		if isAccessible, err := host.IsAccessible(f.Context()); isAccessible || err != nil || namespace.Size != testSize {
			f.Errorf("path is accessible: %t, %v; namespace: %+v", isAccessible, err, namespace)
		}
		f.publish()
		f.awaitPath(host, true)
	})
}

func TestFenceReturnsWaitingRequestsToHost(t *testing.T) {
	inBubble(t, func(f *fixture) {
		f.useGatedPrimary(false)
		host := f.connect(writer)
		write, flush := inBackground(func() error { return f.write(host, "data") }), inBackground(func() error { return host.Flush(f.Context()) })
		f.must(f.target.Fence(f.Context(), f.spec.ID.Replica, f.spec.Epoch+1))
		f.expect("write", <-write, wire.PathInaccessible)
		f.expect("flush", <-flush, wire.PathInaccessible)
	})
}

func TestHungDiskClosesControllerAfterFailover(t *testing.T) {
	inBubble(t, func(f *fixture) {
		defer close(f.useGatedPrimary(true).gate)
		host := f.connect(writer)
		write := inBackground(func() error { return f.write(host, "data") })
		f.change(func(s *state) { s.guardErr = cairn.ErrStale })
		<-time.After(refreshInterval + maxDrainTime)
		if synctest.Wait(); len(write) == 0 || <-write == nil {
			f.Error("the host still waits, or its write has succeeded")
		}
	})
}

// A host repeats its requests on a new controller, and then writes newer data.
func TestNewControllerWaitsForRequestsOfOldOne(t *testing.T) {
	inBubble(t, func(f *fixture) {
		primary, old := f.useGatedPrimary(true), f.connect(writer)
		stale := inBackground(func() error { return f.write(old, "stale") })
		var next *initiator.Controller
		connected := inBackground(func() (err error) { next, err = f.connectWith(f.configFor(writer)); return err })
		if len(connected) > 0 || <-stale == nil {
			f.Fatal("the new controller has started, or the old one is open")
		}
		close(primary.gate)
		f.must(<-connected)
		if f.must(f.write(next, "new")); !slices.Equal(primary.recorded(), []string{"stale", "new"}) || next.ID == old.ID {
			f.Errorf("the primary got %q from controllers %d and %d", primary.recorded(), old.ID, next.ID)
		}
	})
}

func TestOtherAddressReplacesOnlyAnExpiredController(t *testing.T) {
	inBubble(t, func(f *fixture) {
		config := f.configFor(writer)
		config.KeepAlive = 5 * time.Second
		first, err := f.connectWith(config)
		f.must(err)
		config.Dial = f.dialFrom("10.0.0.51")
		for range 10 {
			<-time.After(config.KeepAlive)
			f.must(first.Ping(f.Context()))
		}
		_, err = f.connectWith(config)
		f.expect("beside a live controller", err, wire.ControllerBusy)
		f.must(f.write(first, "first"))
		<-time.After(config.KeepAlive + keepAliveGrace + 2*refreshInterval)
		_, err = f.connectWith(config)
		if f.must(err); f.write(first, "stale") == nil {
			f.Error("the expired controller writes")
		}
	})
}

func TestDetachedHostIsCutOff(t *testing.T) {
	inBubble(t, func(f *fixture) {
		host, other := f.connect(writer), f.connect(reader)
		f.spec.Rules[0].State = cairn.RuleDenying
		if f.publish(); f.write(host, "stale") == nil {
			f.Error("the detached host writes")
		}
		if synctest.Wait(); host.Ping(f.Context()) == nil {
			f.Error("its controller is open")
		}
		f.must(other.Read(f.Context(), sector(""), 0))
		f.checkOnDisk("")
	})
}

func TestChangesOfNamespaceAreAnnounced(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*fixture)
		want   initiator.Namespace
		write  wire.Status
	}{
		"growth": {func(f *fixture) {
			f.spec.Size *= 2
			f.must(os.Truncate(f.spec.Root, f.spec.Size))
		}, initiator.Namespace{Size: 2 * testSize, SectorSize: 512}, wire.Success},
		"read-only": {func(f *fixture) { f.spec.Rules[0].Level = cairn.AccessRO }, initiator.Namespace{Size: testSize, SectorSize: 512, IsReadOnly: true}, wire.WriteProtected},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(f *fixture) {
				host := f.connect(writer)
				c.change(f)
				f.publish()
				for page, err := byte(0), error(nil); page != wire.LogChangedNamespaces; f.must(err) {
					page, err = host.WaitEvent(f.Context())
				}
				if got, err := host.Namespace(f.Context()); got != c.want || err != nil {
					f.Errorf("namespace: %+v, %v; want %+v", got, err, c.want)
				}
				f.expect("write to the last sector", host.Write(f.Context(), sector("x"), c.want.Size-512, false), c.write)
			})
		})
	}
}

// The size in the cluster's state changes after the export has grown, and wakes no controller.
func TestIdentifyHasNewSizeImmediately(t *testing.T) {
	inBubble(t, func(f *fixture) {
		host := f.connect(writer)
		f.spec.Size *= 2
		f.must(os.Truncate(f.spec.Root, f.spec.Size))
		_, err := f.target.Export(f.Context(), f.spec)
		f.must(err)
		synctest.Wait()
		f.change(func(s *state) { s.Size = f.spec.Size })
		if got, err := host.Namespace(f.Context()); got.Size != f.spec.Size || err != nil {
			f.Errorf("namespace: %+v, %v; want %d bytes", got, err, f.spec.Size)
		}
	})
}

func TestIncomingHostWritesOnlyAfterTakeover(t *testing.T) {
	inBubble(t, func(f *fixture) {
		f.spec.Rules[1].Level, f.spec.Rules[1].IncomingOrder = cairn.AccessRW, 1
		f.publish()
		source, incoming := f.connect(writer), f.connect(reader)
		f.must(errors.Join(f.write(source, "source"), incoming.Read(f.Context(), sector(""), 0), incoming.Flush(f.Context())))
		if <-time.After(time.Minute); len(f.current().takeovers) > 0 {
			f.Fatal("a read has taken the volume over")
		}
		f.expect("first write", f.write(incoming, "early"), wire.PathInaccessible)
		f.awaitPath(incoming, false)
		if f.checkOnDisk("source"); !slices.Contains(f.current().takeovers, reader) {
			f.Fatal("no takeover was requested")
		}
		f.spec.Rules[0].State, f.spec.Rules[1].IncomingOrder = cairn.RuleDenying, 0
		f.publish()
		f.awaitPath(incoming, true)
		if f.must(f.write(incoming, "target")); f.write(source, "late") == nil {
			f.Error("the replaced host writes")
		}
		f.checkOnDisk("target")
	})
}

func TestDiscoveryListsAndAnnouncesPaths(t *testing.T) {
	inBubble(t, func(f *fixture) {
		connect := func(host string) *initiator.Controller {
			c, err := f.connectWith(initiator.Config{Dial: f.dialFrom("10.0.0.50"), Host: host, Subsystem: wire.DiscoveryNQN})
			f.must(err)
			return c
		}
		host, stranger := connect(writer), connect("nqn.2027-01.test:stranger")
		var want []initiator.Path
		for _, portal := range []string{"10.0.0.1:4420", "[fd00::2]:14420"} {
			f.change(func(s *state) { s.paths = append(s.paths, Path{"nqn.subsystem", netip.MustParseAddrPort(portal)}) })
			want = append(want, initiator.Path{Subsystem: "nqn.subsystem", Portal: portal})
			page, err := host.WaitEvent(f.Context())
			f.must(err)
			if got, err := host.Discover(f.Context()); page != wire.LogDiscovery || !slices.Equal(got, want) || err != nil {
				f.Errorf("after an event of page %#x: %v, %v; want %v", page, got, err, want)
			}
		}
		if got, err := stranger.Discover(f.Context()); len(got) > 0 || err != nil {
			f.Errorf("another host discovers %v, %v", got, err)
		}
	})
}
