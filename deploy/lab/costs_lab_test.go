//go:build lab

package lab_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/testkit/costs"
)

// meteredCommand is the first argument with which the test binary executes a server under a meter.
const meteredCommand = "metered"

func TestMain(m *testing.M) {
	if len(os.Args) > 3 && os.Args[1] == meteredCommand {
		fmt.Fprintln(os.Stderr, costs.Exec(os.Args[2], os.Args[3:]))
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// The aged volume consists of stripes. Each starts with data and ends with a hole, so every change
// is beside unchanged data, where coarse tracking would find that.
const (
	agedUnit       = 64 << 10
	agedStripes    = 8
	agedStripeSize = 4 << 20
	agedStripeData = 1 << 20
	agedChange     = agedStripes * agedUnit
)

// TestLabCostsOfZFS has the primary on ZFS, and the mirror that catches up on thin LVM.
func TestLabCostsOfZFS(t *testing.T) { checkCosts(t, "n1", "n2") }

// TestLabCostsOfLVM has the primary on thin LVM, and the mirror that catches up on ZFS.
func TestLabCostsOfLVM(t *testing.T) { checkCosts(t, "n2", "n1") }

// checkCosts compares what the nodes read with the stored or changed data. The lab is too slow for
// the tenfold variants of TestCosts, but one more pass over the unchanged data exceeds each limit.
func checkCosts(t *testing.T, primaryName, mirrorName string) {
	v := newAgedVolume(t)
	primary, mirror := v.cluster.Server(primaryName), v.cluster.Server(mirrorName)
	v.promoteMirror(v.share, mirror)
	v.writeStripes(0, agedStripeData)
	v.takeSnapshot()
	v.promoteMirror(v.share, primary)

	mustSucceed(t, mirror.Stop(t.Context()))
	v.change()
	v.takeSnapshot()
	v.expectReads("catching up", agedChange, func() {
		mustSucceed(t, v.cluster.Revive(t.Context(), mirror))
	})

	atSnapshot := slices.Clone(v.want)
	v.change()
	v.expectReads("revert", agedChange, func() {
		v.runTask("volume revert aged s%d --yes", v.snapshots)
	})
	v.want = atSnapshot

	stored := agedStripes*agedStripeData + (v.snapshots-1)*agedChange
	v.runTask("replica remove %s %s --yes", v.share, mirror.Name)
	rebuild := v.expectReads("rebuild", stored, func() {
		v.runTask("replica add %s --pool %s", v.share, mirror.Name)
	})
	if rebuild.MaxRead < stored || rebuild.Total[costs.DataWritten] < stored {
		t.Errorf("the meter misses work: it has counted %s for a rebuild", rebuild.Total)
	}
	v.expectReads("scrub", stored, v.scrub)
	v.verify()
}

// agedVolume is mirrored on three metered servers: n1 has ZFS, n2 thin LVM, and n3 a directory.
type agedVolume struct {
	*lan
	meter     *costs.Meter
	want      []byte // expected contents
	snapshots int64
}

func newAgedVolume(t *testing.T) *agedVolume {
	s := &lan{
		operator: &operator{T: t}, share: "volume/aged", servers: serverCount,
		startedAt: time.Now(), timeoutScale: defaultTimeoutScale,
	}
	createSyncZpool(t, "labn1")
	runCommand(t, "zfs", "set", "mountpoint=/labn1/pool", "labn1") // The meter needs this name.
	disk := createLVMPools(t)
	socket := filepath.Join(t.TempDir(), "meter")
	meter, err := costs.Listen(socket, 0)
	mustSucceed(t, err)
	t.Cleanup(func() { meter.Close() })
	self, err := os.Executable()
	mustSucceed(t, err)
	s.createNetwork()
	s.startServers(func(node *netlab.Node) []string {
		return append([]string{self, meteredCommand, socket, "/usr/bin/env"}, enterNetworkOnly(node)...)
	}, func(server *local.Server) string {
		return "over_subscription_percent = 1000\n" + map[string]string{
			"n1": "driver = \"zfs\"\n[pool.zfs]\ndataset = \"labn1\"\n",
			"n2": "driver = \"lvm\"\n[pool.lvm]\nvolume_group = \"labvg\"\n" +
				fmt.Sprintf("thin_pool = \"volumes\"\ndisks = [%q]\n", disk),
			"n3": fmt.Sprintf("driver = \"dir\"\npath = %q\n", server.PoolDir()),
		}[server.Name] + "[nbd]\nlisten = \"0.0.0.0:10809\"\n[scrub]\nschedule = \"off\"\n"
	})
	v := &agedVolume{lan: s, meter: meter, want: make([]byte, agedStripes*agedStripeSize)}
	v.runTask("volume create aged --size %dB --type mirrored", len(v.want))
	return v
}

func (v *agedVolume) runTask(format string, args ...any) {
	v.Helper()
	command := fmt.Sprintf(format, args...)
	v.runCLI(append(strings.Fields(command), "--timeout", "5m")...)
	v.logPhase(command)
}

// withHost attaches the volume only during the call, because a revert needs it detached.
func (v *agedVolume) withHost(use func(*nbd.Client)) {
	url := v.runCLI("volume", "attach", "aged", "--host", "host", "--timeout", "5m")
	ca, err := v.cluster.CA()
	mustSucceed(v.T, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	host, err := nbd.Dial(v.Context(), strings.TrimSpace(url), roots, 5*time.Minute)
	mustSucceed(v.T, err)
	use(host)
	host.Conn().Close()
	v.runTask("volume detach aged --host host")
}

// writeStripes writes random data to the same range of each stripe.
func (v *agedVolume) writeStripes(start, length int64) {
	v.withHost(func(host *nbd.Client) {
		for offset := start; offset < int64(len(v.want)); offset += agedStripeSize {
			data := v.want[offset:][:length]
			rand.Read(data)
			mustSucceed(v.T, host.Write(data, offset))
		}
		mustSucceed(v.T, host.Flush())
	})
}

func (v *agedVolume) change() { v.writeStripes(v.snapshots*agedUnit, agedUnit) }

func (v *agedVolume) takeSnapshot() {
	v.snapshots++
	v.runTask("snapshot create %s s%d", v.share, v.snapshots)
}

// scrub compares all replicas and their snapshots.
func (v *agedVolume) scrub() {
	v.runTask("volume scrub aged")
	volume, err := v.getShare(v.Context(), v.cluster.Servers()[0])
	mustSucceed(v.T, err)
	if s := volume.GetScrub(); s.GetEndedAt() == "" || s.GetRepairedBytes() > 0 {
		v.Errorf("the scrub has not found equal replicas: %v", s)
	}
}

// expectReads checks that no node reads more than 1.2 times the needed bytes, plus a constant.
func (v *agedVolume) expectReads(name string, needed int64, operation func()) costs.Cost {
	v.Helper()
	const constant = agedStripes * agedStripeData / 2
	cost, err := v.meter.Measure(func() {
		operation()
		v.awaitMirrors(v.share)
		mustSucceed(v.T, local.Await(v.Context(), "idle pools", func(context.Context) (bool, error) {
			return v.meter.IsIdle(2 * time.Second), nil
		}))
	}, nil)
	mustSucceed(v.T, err)
	report := v.Logf
	if cost.MaxRead > needed*12/10+constant {
		report = v.Errorf
	}
	report("%s: a node has read %d KiB for %d KiB; in total %s", name, cost.MaxRead>>10, needed>>10, cost.Total)
	return cost
}

// verify compares what a host reads with what it has written.
func (v *agedVolume) verify() {
	v.withHost(func(host *nbd.Client) {
		got := make([]byte, 1<<20)
		for offset := 0; offset < len(v.want); offset += len(got) {
			mustSucceed(v.T, host.Read(got, int64(offset)))
			if !bytes.Equal(got, v.want[offset:][:len(got)]) {
				v.Errorf("the MiB at offset %d has wrong data", offset)
			}
		}
	})
}
