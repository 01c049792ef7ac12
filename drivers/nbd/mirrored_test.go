package nbd

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/export"
)

// recordingPrimary records the exporter's calls. Package mirror tests what they do.
type recordingPrimary struct {
	losses uint64
	// wait is the result of every call, and may block.
	wait      func(context.Context) error
	repairErr error

	mu    sync.Mutex
	calls []string
}

func (p *recordingPrimary) record(ctx context.Context, format string, args ...any) error {
	p.mu.Lock()
	p.calls = append(p.calls, fmt.Sprintf(format, args...))
	p.mu.Unlock()
	if p.wait == nil {
		return nil
	}
	return p.wait(ctx)
}

func (p *recordingPrimary) recorded() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return strings.Join(p.calls, "; ")
}

func (p *recordingPrimary) Write(ctx context.Context, data []byte, offset int64) error {
	return p.record(ctx, "write %s at %d", data, offset)
}

// TryWrite starts all writes, except those at offset 16.
func (p *recordingPrimary) TryWrite(data []byte, offset int64) drivers.PendingWrite {
	if offset == 16 {
		return nil
	}
	return recordingWrite{p, string(data), offset}
}

type recordingWrite struct {
	primary *recordingPrimary
	data    string
	offset  int64
}

func (w recordingWrite) Wait(ctx context.Context) error {
	return w.primary.Write(ctx, []byte(w.data), w.offset)
}

func (p *recordingPrimary) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	return p.record(ctx, "zero %v punch=%t", r, mayPunch)
}

func (p *recordingPrimary) Flush(ctx context.Context) error { return p.record(ctx, "flush") }

func (p *recordingPrimary) View(ctx context.Context, r drivers.Range, read func() error) error {
	if err := p.record(ctx, "view %v", r); err != nil {
		return err
	}
	return read()
}

func (*recordingPrimary) TryView(drivers.Range, func() bool) bool { return false }

func (p *recordingPrimary) Repair(_ context.Context, data []byte, _ int64) error {
	copy(data, "good")
	return p.repairErr
}

func (p *recordingPrimary) Losses() uint64 { return p.losses }

func newMirroredFixture(t *testing.T, primary *recordingPrimary) *fixture {
	t.Helper()
	f := newFixture(t, nil)
	f.spec.Primary = primary
	f.mustExport()
	return f
}

func TestMirroredRequestsGoThroughPrimary(t *testing.T) {
	for name, c := range map[string]struct {
		command command
		flags   uint16
		payload string
		want    string
		code    code
	}{
		"write":          {command: cmdWrite, payload: "data", want: "write data at 8"},
		"write with FUA": {command: cmdWrite, flags: flagFUA, payload: "data", want: "write data at 8; flush"},
		"flush":          {command: cmdFlush, want: "flush"},
		"trim":           {command: cmdTrim, want: "zero {8 12} punch=true"},
		"zeros":          {command: cmdWriteZeroes, flags: flagNoHole, want: "zero {8 12} punch=false"},
		"fast zeros":     {command: cmdWriteZeroes, flags: flagFastZero, code: codeNotSup},
		"read":           {command: cmdRead, want: "view {8 12}"},
	} {
		t.Run(name, func(t *testing.T) {
			primary := &recordingPrimary{}
			f := newMirroredFixture(t, primary)
			host, length := f.mustConnect(writer), 0
			if c.command == cmdRead {
				length = 4
			}
			f.must(host.sendRequest(c.command, c.flags, 8, 4, c.payload))
			result, _, err := host.readReply(length)
			if f.must(err); result != c.code || primary.recorded() != c.want {
				t.Errorf("code %d after %q, want %d after %q", result, primary.recorded(), c.code, c.want)
			}
			f.checkOnDisk(8, "\x00\x00\x00\x00")
		})
	}
}

func TestStoppedPrimaryDisconnectsWithoutError(t *testing.T) {
	f := newMirroredFixture(t, &recordingPrimary{wait: func(context.Context) error { return cairn.ErrStale }})
	for name, c := range map[string]struct {
		command command
		offset  uint64
		payload string
	}{
		"read":                       {command: cmdRead},
		"trim":                       {command: cmdTrim},
		"flush":                      {command: cmdFlush},
		"write that starts at once":  {command: cmdWrite, payload: "data"},
		"write that must wait first": {command: cmdWrite, offset: 16, payload: "data"},
	} {
		host := f.mustConnect(writer)
		f.must(host.sendRequest(c.command, 0, c.offset, 4, c.payload))
		if result, _, err := host.readReply(0); err == nil {
			t.Errorf("%s: got the reply %d, want none", name, result)
		}
	}
}

func TestReadChecksLeaseAfterWaitingForPrimary(t *testing.T) {
	primary := &recordingPrimary{}
	f := newMirroredFixture(t, primary)
	primary.wait = func(context.Context) error {
		f.guard.setCheck(func() error { return cairn.ErrUnavailable })
		return nil
	}
	f.checkDisconnected("a read whose lease has expired meanwhile", f.mustConnect(reader))
}

func TestUnexportEndsRequestsThatWaitForMirrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newMirroredFixture(t, &recordingPrimary{wait: func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}})
		host := f.mustConnect(writer)
		f.must(host.sendRequest(cmdWrite, 0, 0, 4, "data"))
		synctest.Wait()
		f.must(f.e.Unexport(f.ctx, f.spec.ID))
		if result, _, err := host.readReply(0); err == nil {
			t.Errorf("the write got the reply %d, want none", result)
		}
	})
}

func TestHungReadsOfPrimaryAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		primary := &recordingPrimary{wait: func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}}
		f := newMirroredFixture(t, primary)
		host := f.mustConnect(reader)
		for range export.VolumeThreads + 1 {
			f.must(host.sendRequest(cmdRead, 0, 0, 4, ""))
		}
		synctest.Wait()
		if got := strings.Count(primary.recorded(), "view"); got != export.VolumeThreads {
			t.Errorf("%d reads are running, want %d", got, export.VolumeThreads)
		}
		f.must(f.e.Unexport(f.ctx, f.spec.ID))
	})
}

func TestReadErrorIsServedFromMirror(t *testing.T) {
	for name, c := range map[string]struct {
		repairErr error
		want      string
	}{
		"a mirror has the data": {nil, "good"},
		"no mirror has it":      {cairn.ErrCorrupt, ""},
	} {
		t.Run(name, func(t *testing.T) {
			f := newMirroredFixture(t, &recordingPrimary{repairErr: c.repairErr})
			host := f.mustConnect(reader)
			f.must(os.Truncate(f.spec.Root, 0))
			f.must(host.sendRequest(cmdRead, 0, 0, 4, ""))
			result, data, err := host.readReply(4)
			if f.must(err); data != c.want || (result == codeOK) != (c.repairErr == nil) {
				t.Errorf("read %q with code %d, want %q", data, result, c.want)
			}
		})
	}
}

func TestVerifierChangesOnlyWithLoss(t *testing.T) {
	f := newFixture(t, nil)
	var verifiers []string
	for _, losses := range []struct{ all, harmless uint64 }{{0, 0}, {0, 0}, {1, 0}, {2, 1}} {
		f.spec.Primary, f.spec.HarmlessLosses = &recordingPrimary{losses: losses.all}, losses.harmless
		f.mustExport()
		access, err := f.e.findLocalVolume(f.ctx, newCredential(testVolume+"/"+writer, ""))
		f.must(err)
		verifiers = append(verifiers, access.state.Verifier)
	}
	if distinct := slices.Compact(slices.Clone(verifiers)); len(distinct) != 2 || verifiers[1] == verifiers[2] {
		t.Errorf("four primaries, the third after a loss of writes, have the verifiers %q", verifiers)
	}
}

func TestMissedReadIsAnsweredBeforeDisconnect(t *testing.T) {
	f := newMirroredFixture(t, &recordingPrimary{})
	host := f.mustConnect(reader)
	// One write puts both requests into the same batch.
	var both bytes.Buffer
	recorder := client{Conn: &memoryConn{wire: &both}}
	f.must(recorder.sendRequest(cmdRead, 0, 0, 4, ""))
	f.must(recorder.sendRequest(cmdDisconnect, 0, 0, 0, ""))
	_, err := host.Write(both.Bytes())
	f.must(err)
	if result, _, err := host.readReply(4); err != nil || result != codeOK {
		t.Errorf("the read got the code %d, %v", result, err)
	}
}

type fullPrimary struct{ *recordingPrimary }

func (fullPrimary) WaitsForSpace() bool { return true }

func TestAbandonedWriteStopsWaitingForSpace(t *testing.T) {
	for name, isPause := range map[string]bool{"another host connects": false, "writes are paused": true} {
		t.Run(name, func(t *testing.T) {
			f, writes := newFixture(t, nil), make(chan context.Context, 1)
			f.spec.Primary = fullPrimary{&recordingPrimary{wait: func(ctx context.Context) error {
				writes <- ctx
				<-ctx.Done()
				return ctx.Err()
			}}}
			f.mustExport()
			address := f.serveLoopback()
			connect := func() *client {
				conn, err := net.Dial("tcp", address)
				f.must(err)
				host, err := f.runHandshake(conn, testVolume+"/"+writer)
				f.must(err)
				return host
			}
			trigger := func() {
				if !isPause {
					f.must(connect().Close())
					return
				}
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
				defer cancel()
				_, _ = f.e.Quiesce(ctx, f.spec.ID) // It fails while the write waits.
			}
			host := connect()
			f.must(host.sendRequest(cmdWrite, 0, 16, 4, "data"))
			write := <-writes
			if trigger(); write.Err() != nil {
				t.Error("the write of a connected host is canceled")
			}
			f.must(host.Close())
			// The end of the connection may arrive later.
			for tries := 0; write.Err() == nil && tries < 1000; tries++ {
				trigger()
			}
			if write.Err() == nil {
				t.Error("the abandoned write still waits")
			}
		})
	}
}
