package nbd

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// skipVerify disables certificate verification for fio, which does not accept certificate paths in
// a URI.
const skipVerify = "tls-verify-peer=false"

// rounds is the number of runs of each comparison. The median is reported.
const rounds = 9

// BenchmarkFio compares this server with qemu-nbd and nbdkit in interleaved runs on one file in the
// page cache. bench/results.md has the results. The file has no holes, because qemu-nbd sends no
// data for holes.
func BenchmarkFio(b *testing.B) {
	for _, by := range []transport{overTCP, overTLS} {
		s := newTestServer(b, by, "fio", "qemu-nbd", "nbdkit")
		s.must(os.WriteFile(s.spec.Root, bytes.Repeat([]byte("full"), volumeSize/4), 0o600))
		ours := strings.Replace(s.uri, "tls-certificates="+s.certificates, skipVerify, 1)
		others := []baselineServer{s.startBaselineServer("qemu-nbd", by), s.startBaselineServer("nbdkit", by)}
		for _, job := range []struct {
			name  string
			bs    string
			depth int
		}{
			{"randread", "4k", 1}, {"randread", "4k", 32}, {"randwrite", "4k", 1}, {"randwrite", "4k", 32}, {"read", "1m", 4}, {"write", "1m", 4},
		} {
			b.Run(fmt.Sprintf("%s/%s-%s-depth-%d", by, job.name, job.bs, job.depth), func(b *testing.B) {
				servers := append([]baselineServer{{"", ours}}, others...)
				results := make([][]float64, len(servers))
				for range rounds {
					for _, i := range rand.Perm(len(servers)) {
						results[i] = append(results[i], s.measureIOPS(servers[i].uri, job.name, job.bs, job.depth))
					}
				}
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(median(results[0]), "iops")
				for i, other := range others {
					ratios := slices.Clone(results[0])
					for round := range ratios {
						ratios[round] /= results[i+1][round]
					}
					b.ReportMetric(median(ratios), "of-"+other.name)
				}
			})
		}
	}
}

func median(values []float64) float64 {
	values = slices.Sorted(slices.Values(values))
	return values[len(values)/2]
}

// baselineServer is another NBD server that exports the same file.
type baselineServer struct{ name, uri string }

func (s *testServer) startBaselineServer(name string, by transport) baselineServer {
	s.Helper()
	port := strconv.Itoa(freePort(s.TB))
	args := map[string][]string{
		"qemu-nbd": {"-t", "-e", "8", "-f", "raw", "-x", "", "-b", "127.0.0.1", "-p", port},
		"nbdkit":   {"-f", "-i", "127.0.0.1", "-p", port},
	}[name]
	uri := "nbd://127.0.0.1:" + port
	if by == overTLS {
		uri = "nbds://127.0.0.1:" + port + "?" + skipVerify
		args = append(args, map[string][]string{
			"qemu-nbd": {"--object", "tls-creds-x509,id=tls,endpoint=server,verify-peer=no,dir=" + s.certificates, "--tls-creds", "tls"},
			"nbdkit":   {"--tls=require", "--tls-certificates=" + s.certificates},
		}[name]...)
	}
	if name == "nbdkit" {
		args = append(args, "file")
	}
	cmd := exec.Command(name, append(args, s.spec.Root)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	s.must(cmd.Start())
	s.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	for {
		if conn, err := net.Dial("tcp", "127.0.0.1:"+port); err == nil {
			_ = conn.Close()
			return baselineServer{name, uri}
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-s.ctx.Done():
			s.Fatalf("%s does not serve", name)
		}
	}
}

func freePort(t testing.TB) int {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	return listener.Addr().(*net.TCPAddr).Port
}

// measureIOPS runs fio for half a second and returns the requests per second.
func (s *testServer) measureIOPS(uri, job, bs string, depth int) float64 {
	s.Helper()
	out := s.mustRun("fio", "--output-format=json", "--name=job", "--ioengine=nbd", "--uri="+uri, "--rw="+job, "--bs="+bs, "--iodepth="+strconv.Itoa(depth),
		"--size="+strconv.Itoa(volumeSize), "--time_based", "--runtime=500ms")
	var result struct {
		Jobs []map[string]json.RawMessage `json:"jobs"`
	}
	var direction struct {
		IOPS float64 `json:"iops"`
	}
	s.must(json.Unmarshal([]byte(out[strings.Index(out, "{"):]), &result))
	way := "read"
	if strings.HasSuffix(job, "write") {
		way = "write"
	}
	s.must(json.Unmarshal(result.Jobs[0][way], &direction))
	return direction.IOPS
}
