package suite

import (
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

// runPackageBenchmark runs "go test -bench" on another package, for benchmarks that need that
// package's internals. It returns a function that looks up the reported values by unit.
func runPackageBenchmark(b *testing.B, pkg, name string, count int) func(unit string) []float64 {
	b.Helper()
	var out []byte
	for range count {
		one, err := exec.CommandContext(b.Context(), "go", "test", "-C", "../..", "-v", "-run", "^$", "-bench", name, "-benchtime", "1x", pkg).CombinedOutput()
		if err != nil {
			b.Fatalf("%s: %v\n%s", name, err, one)
		}
		out = append(out, one...)
	}
	return func(unit string) (figures []float64) {
		words := strings.Fields(string(out))
		for i := 1; i < len(words); i++ {
			if figure, err := strconv.ParseFloat(words[i-1], 64); err == nil && words[i] == unit {
				figures = append(figures, figure)
			}
		}
		if len(figures) == 0 {
			b.Fatalf("%s: reports no %s:\n%s", name, unit, out)
		}
		return figures
	}
}

func (r *report) benchNBD(b *testing.B) {
	for _, job := range []struct {
		name string
		goal float64
	}{{"randread-4k-depth-32", 0.9}, {"randwrite-4k-depth-32", 0.9}, {"read-1m-depth-4", 1}, {"write-1m-depth-4", 1}} {
		metric := runPackageBenchmark(b, "./drivers/nbd", "Fio/(?i)tls/^"+job.name, 1)
		r.addRow(row{
			title: "NBD with TLS, " + job.name + ": rate against the faster of qemu-nbd and nbdkit", unit: "×", goal: goalAtLeast(job.goal), missAnchor: "volumes",
			figures: []float64{min(metric("of-qemu-nbd")[0], metric("of-nbdkit")[0])}, detail: formatMeasurement(metric("iops")[0]) + "/s; median of nine rounds",
		})
	}
}

func (r *report) benchReplicationStream(b *testing.B) {
	if os.Getuid() != 0 {
		b.Skip("needs root, to mount btrfs")
	}
	metric := runPackageBenchmark(b, "./replication", "Btrfs", rounds)
	r.addRow(row{
		title: "stream between two nodes: rate against btrfs send and receive", figures: metric("ratio"), unit: "×", goal: goalAtLeast(0.8), missAnchor: "streams-between-btrfs",
		detail: formatMeasurement(median(metric("MiB/s"))) + " MiB/s",
	})
	r.addRow(row{
		title: "that stream: processor time of both nodes", figures: metric("cpu-s/GiB"), unit: "s/GiB",
		detail: "the tools take another " + formatMeasurement(median(metric("tools-cpu-s/GiB"))),
	})
}
