package sandbox

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/ganesha"
)

// newBenchFixture returns a node with the lease of a real cluster.
func newBenchFixture(b *testing.B) *fixture {
	requirePrograms(b)
	if devices, err := net.Interfaces(); err != nil || len(devices) > 1 {
		b.Skip("needs an empty network namespace: run with unshare --net")
	}
	f := newFixture(b)
	f.lease.Store(int64(1500 * time.Millisecond))
	f.host.config.Logger = slog.New(slog.DiscardHandler)
	return f
}

// BenchmarkFirstWrite measures the time from the start of a server on a new segment until a client
// has written and read a file.
func BenchmarkFirstWrite(b *testing.B) {
	for _, protocol := range []cairn.Protocol{cairn.ProtocolNFS, cairn.ProtocolSMB} {
		b.Run(string(protocol), func(b *testing.B) {
			f := newBenchFixture(b)
			c := f.newTenant(vxlan("overlay", 7))
			for b.Loop() {
				s := f.start(newSpec(fmt.Sprint("server", f.serial), vxlan("overlay", 7)))
				c.expectOwner(f.export(s, protocol, f.newExport(protocol, "a"))[0], "a")
				b.StopTimer()
				must(b, s.Stop(b.Context()))
				b.StartTimer()
			}
		})
	}
}

// BenchmarkRestart measures the time until 100 servers on 100 segments have an NFS export again,
// and their memory afterwards.
func BenchmarkRestart(b *testing.B) {
	f := newBenchFixture(b)
	exports, servers := make([]drivers.ExportSpec, 100), make([]*Sandbox, 100)
	for i := range exports {
		exports[i] = f.newExport(cairn.ProtocolNFS, "a")
	}
	forEach := func(do func(ctx context.Context, i int) error) {
		var group errgroup.Group
		for i := range servers {
			group.Go(func() error { return do(b.Context(), i) })
		}
		must(b, group.Wait())
	}
	for b.Loop() {
		forEach(func(ctx context.Context, i int) (err error) {
			if servers[i], err = f.host.Start(ctx, newSpec(fmt.Sprint("server", i), vxlan("overlay", int64(i+1)))); err == nil {
				_, err = servers[i].Exporter(cairn.ProtocolNFS).Export(ctx, exports[i])
			}
			return err
		})
		b.StopTimer()
		b.ReportMetric(measureMemory(b, servers)/float64(len(servers)), "MiB/server")
		forEach(func(ctx context.Context, i int) error { return servers[i].Stop(ctx) })
		b.StartTimer()
	}
}

// measureMemory returns the proportional set size of all processes of the servers, in MiB.
func measureMemory(b *testing.B, servers []*Sandbox) (total float64) {
	for _, s := range servers {
		paths, err := filepath.Glob(fmt.Sprintf("/proc/%d/root/proc/[0-9]*/smaps_rollup", s.process.Pid()))
		must(b, err)
		for _, path := range paths {
			text, err := os.ReadFile(path)
			must(b, err)
			_, rest, _ := strings.Cut(string(text), "\nPss:")
			var kib float64
			_, err = fmt.Sscan(rest, &kib)
			must(b, err)
			total += kib / 1024
		}
	}
	return total
}

// BenchmarkThroughput reads a cached file over NFS on a bridge, alternately from a sandbox and from
// a Ganesha in the node's namespace.
func BenchmarkThroughput(b *testing.B) {
	const size = 512 << 20
	f := newBenchFixture(b)
	c, spec := f.newTenant(flat("a")), f.newExport(cairn.ProtocolNFS, "a")
	must(b, os.WriteFile(spec.Root+"/large", make([]byte, size), 0o644))
	must(b, ip("address add 10.9.0.11/24 dev br-a"))
	config := ganesha.DefaultConfig()
	config.StateDir, config.ServiceAddresses = b.TempDir(), []netip.Addr{netip.MustParseAddr("10.9.0.11")}
	config.Guard, config.Logger = acceptAll{}, f.host.config.Logger
	plain, err := ganesha.New(config)
	must(b, err)
	defer plain.Close()
	var urls []string
	for _, e := range []drivers.Exporter{f.start(newSpec("server", flat("a"))).Exporter(cairn.ProtocolNFS), plain} {
		at, err := e.Export(b.Context(), spec)
		must(b, err)
		c.expectOwner(at[0], "a")
		urls = append(urls, "nfs://"+strings.Replace(at[0].URL, ":", "", 1)+"/large?version=4")
	}
	var took [2]time.Duration
	for b.Loop() {
		for i, url := range urls {
			start := time.Now()
			must(b, c.run(exec.Command("nfs-cat", url).Run))
			took[i] += time.Since(start)
		}
	}
	b.ReportMetric(float64(b.N)*size/(1<<20)/took[0].Seconds(), "MiB/s")
	b.ReportMetric(took[1].Seconds()/took[0].Seconds(), "ratio")
}
