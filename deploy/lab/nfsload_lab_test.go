//go:build lab

package lab_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// fioTimeout limits one run of fio, during which a hard mount may block on a failover.
const fioTimeout = 5 * time.Minute

// fioJobArgs returns the arguments of a fio job that uses direct I/O on one file. Each block
// contains its checksum and offset.
func fioJobArgs(dir, file string, more ...string) []string {
	return append([]string{
		"--name=" + file, "--filename=" + filepath.Join(dir, file), "--ioengine=psync", "--direct=1", "--bs=16k", "--size=512k",
		"--fallocate=none", "--thread", "--verify=crc32c", "--verify_fatal=1",
	}, more...)
}

// runFio runs fio jobs on the client and waits for them to finish.
func (s *nfsFailover) runFio(jobs ...[]string) {
	s.Helper()
	var args []string
	for _, one := range jobs {
		args = append(args, one...)
	}
	ctx, cancel := context.WithTimeout(s.Context(), fioTimeout)
	defer cancel()
	_, err := s.clientNode().Run(ctx, tool.Cmd{Name: "fio", Args: args})
	mustSucceed(s.T, err)
}

// writeAndVerify writes the files with fio and verifies them.
func (s *nfsFailover) writeAndVerify(files ...string) {
	s.Helper()
	var jobs [][]string
	for _, file := range files {
		jobs = append(jobs, fioJobArgs(s.dir, file, "--rw=write", "--do_verify=1"))
	}
	s.runFio(jobs...)
	s.logPhase(fmt.Sprintf("%v written and verified", files))
}

// mountShare mounts the share from the given address, on a node or in the guest, until the test
// ends.
func (s *nfsFailover) mountShare(on tool.Runner, address, options string) string {
	s.Helper()
	dir, err := os.MkdirTemp("/srv", "client")
	mustSucceed(s.T, err)
	_, err = on.Run(s.Context(), tool.Cmd{Name: "mount", Args: []string{"-t", "nfs", "-o", options, address + s.source, dir}})
	mustSucceed(s.T, err)
	s.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if _, err := on.Run(ctx, tool.Cmd{Name: "umount", Args: []string{"-f", "-l", dir}}); err != nil {
			s.Error(err)
		}
	})
	return dir
}

// nfsLoad is a fio process that reads and verifies one file and writes another until it is stopped.
type nfsLoad struct {
	s          *nfsFailover
	process    *tool.Process
	reportPath string // path of fio's JSON report
}

func (s *nfsFailover) startLoad() *nfsLoad {
	s.Helper()
	l := &nfsLoad{s: s, reportPath: filepath.Join(s.TempDir(), "fio.json")}
	forever := []string{"--time_based", "--runtime=1d", "--rate_iops=5"}
	args := append([]string{"--output-format=json", "--output=" + l.reportPath}, fioJobArgs(s.dir, "settled", append(forever, "--rw=randread")...)...)
	args = append(args, fioJobArgs(s.dir, "rewritten", append(forever, "--rw=randwrite", "--norandommap", "--do_verify=0")...)...)
	process, err := s.clientNode().Start(tool.Spec{Name: "fio", Args: args, OwnGroup: true})
	mustSucceed(s.T, err)
	l.process = process
	s.Cleanup(func() { mustSucceed(s.T, process.Kill()) })
	l.waitForProgress()
	s.logPhase("load")
	return l
}

// waitForProgress waits until the client has completed several more reads and writes.
func (l *nfsLoad) waitForProgress() {
	l.s.Helper()
	const minOps = 3
	reads, writes, err := l.completedOps()
	mustSucceed(l.s.T, err)
	mustSucceed(l.s.T, local.Await(l.s.Context(), "progress of the load", func(context.Context) (bool, error) {
		select {
		case <-l.process.Done():
			text, _ := os.ReadFile(l.reportPath)
			text, _, _ = bytes.Cut(text, []byte("\n{"))
			return false, local.Fatal(fmt.Errorf("fio has exited: %w: %s", l.process.Wait(), text))
		default:
		}
		r, w, err := l.completedOps()
		if err == nil && (r < reads+minOps || w < writes+minOps) {
			err = fmt.Errorf("%d reads and %d writes since", r-reads, w-writes)
		}
		return err == nil, err
	}))
}

// completedOps returns the number of reads and writes that the client's kernel has completed.
func (l *nfsLoad) completedOps() (reads, writes int, err error) {
	text, err := os.ReadFile("/proc/self/mountstats")
	if err != nil {
		return 0, 0, err
	}
	_, ours, found := strings.Cut(string(text), " mounted on "+l.s.dir+" ")
	if !found {
		return 0, 0, fmt.Errorf("mountstats: nothing is mounted on %s", l.s.dir)
	}
	for line := range strings.Lines(ours) {
		fields := strings.Fields(line)
		if len(fields) < 2 {
			continue
		}
		switch fields[0] {
		case "READ:":
			reads, err = strconv.Atoi(fields[1])
		case "WRITE:":
			writes, err = strconv.Atoi(fields[1])
		case "device":
			return reads, writes, nil
		}
		if err != nil {
			return 0, 0, fmt.Errorf("mountstats: %w", err)
		}
	}
	return reads, writes, nil
}

// stopAndVerify stops the load and checks that fio saw no error.
func (l *nfsLoad) stopAndVerify() {
	l.s.Helper()
	l.s.clientNode().Must("pkill", "-INT", "-x", "fio")
	select {
	case <-l.process.Done():
	case <-time.After(fioTimeout):
		l.s.Fatal("fio did not exit")
	}
	text, err := os.ReadFile(l.reportPath)
	mustSucceed(l.s.T, err)
	var result struct {
		Jobs []struct {
			JobName     string
			Error       int
			Read, Write struct {
				Total int `json:"total_ios"`
			}
		}
	}
	_, report, _ := bytes.Cut(text, []byte("\n{"))
	mustSucceed(l.s.T, json.Unmarshal(append([]byte("{"), report...), &result))
	if len(result.Jobs) != 2 || result.Jobs[0].Error != 0 || result.Jobs[1].Error != 0 || result.Jobs[0].Read.Total == 0 || result.Jobs[1].Write.Total == 0 {
		l.s.Errorf("the load: %+v\n%s", result, text)
	}
	l.s.logPhase(fmt.Sprintf("%d reads verified, %d writes", result.Jobs[0].Read.Total, result.Jobs[1].Write.Total))
}

// staleWriter is an NFS client that keeps writing to one node's own address, even after a failover
// and regardless of errors. Partitions never separate it from that node.
type staleWriter struct {
	takeoverAt     time.Time // time by which the new active node had acknowledged a write
	stop           context.CancelFunc
	tried          chan struct{}
	group          sync.WaitGroup
	lastAckedStart time.Time // start time of the newest acknowledged write
}

// startStaleWriter starts a staleWriter and waits until the server has acknowledged three writes.
func (s *nfsFailover) startStaleWriter(at *local.Server) *staleWriter {
	s.Helper()
	dir := s.mountShare(tool.NewMachine(), at.Host, "vers=3,nolock,soft,timeo=20,retrans=1,noac,lookupcache=none")
	ctx, stop := context.WithCancel(s.Context())
	c := &staleWriter{stop: stop, tried: make(chan struct{})}
	s.Cleanup(func() { c.stopWriting() })
	acknowledged := make(chan struct{}, 1)
	c.group.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			start := time.Now()
			if err := createFileSync(filepath.Join(dir, fmt.Sprintf("stale-%s-%d", at.Name, i))); err == nil {
				c.lastAckedStart = start
				select {
				case acknowledged <- struct{}{}:
				default:
				}
			}
			select {
			case c.tried <- struct{}{}:
			case <-ctx.Done():
			case <-time.After(500 * time.Millisecond):
				// Pause between writes while the test is not waiting for attempts.
			}
		}
	})
	for range 3 {
		select {
		case <-acknowledged:
		case <-time.After(time.Minute):
			s.Fatalf("%s acknowledges no writes", at.Name)
		}
	}
	s.logPhase("a client writes directly to " + at.Name + " only")
	return c
}

func createFileSync(path string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL|syscall.O_SYNC, 0o644)
	if err != nil {
		return err
	}
	_, err = file.WriteString("x")
	return errors.Join(err, file.Close())
}

// waitForAttempts waits for the write attempt in progress and for the given number of further
// attempts.
func (c *staleWriter) waitForAttempts(attempts int) {
	for range attempts + 1 {
		<-c.tried
	}
}

// stopWriting stops the writer and returns the start time of the newest acknowledged write.
func (c *staleWriter) stopWriting() time.Time {
	c.stop()
	c.group.Wait()
	return c.lastAckedStart
}
