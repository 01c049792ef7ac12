package nbd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/internal/connlimit"
	"github.com/cairn-storage/cairn/internal/block/export"
)

// TestIdleConnectionsDoNotLockOutClients checks that a client can attach despite 1,000 idle
// connections from its address, and that an attached client is not evicted.
func TestIdleConnectionsDoNotLockOutClients(t *testing.T) {
	f := newFixture(t, nil)
	address := f.serveLoopback()
	dial := func() net.Conn {
		conn, err := net.Dial("tcp", address)
		f.must(err)
		f.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	before, err := f.runHandshake(dial(), testVolume+"/"+writer)
	f.must(err)
	f.must(before.flush())
	oldest := dial()
	_, err = io.ReadFull(oldest, make([]byte, 18))
	f.must(err)
	f.must(oldest.SetDeadline(time.Now().Add(handshakeTimeout - time.Second)))
	for range 1000 {
		_, err := io.ReadFull(dial(), make([]byte, 18))
		f.must(err)
	}
	after, err := f.runHandshake(dial(), testVolume+"/"+writer)
	f.must(err)
	f.must(after.write(0, "new"))
	f.must(before.write(512, "old"))
	if _, err := oldest.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("the oldest idle connection: %v, want it closed", err)
	}
}

// TestConnectionLimitPerAddress checks that a client over the limit gets an explanatory error, and
// is admitted after another client disconnects.
func TestConnectionLimitPerAddress(t *testing.T) {
	f := newFixture(t, nil)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	f.must(err)
	defer listener.Close()
	limited := connlimit.Listen(listener, connlimit.Limits{Idle: 4, Active: 4, PerClient: 1})
	attach := func() (*client, error) {
		conn, err := net.Dial("tcp", listener.Addr().String())
		f.must(err)
		accepted, err := limited.Accept()
		f.must(err)
		f.served.Go(func() { f.e.ServeConn(f.ctx, accepted) })
		return f.runHandshake(conn, testVolume+"/"+writer)
	}
	for range 2 {
		first, err := attach()
		f.must(err)
		if _, err := attach(); err == nil || !strings.Contains(err.Error(), "too many connections") {
			t.Errorf("second client: %v", err)
		}
		f.must(first.Close())
		f.served.Wait()
	}
}

func TestAbandonedConnectionsDoNotLockOutHost(t *testing.T) {
	for name, requests := range map[string]int{"all requests are read": 1, "the reader waits": maxInFlight + 2} {
		t.Run(name, func(t *testing.T) {
			waiting, mirrorsAreBack := make(chan struct{}, export.MaxSessions*requests), make(chan struct{})
			f := newMirroredFixture(t, &recordingPrimary{wait: func(ctx context.Context) error {
				waiting <- struct{}{}
				select {
				case <-mirrorsAreBack:
				case <-ctx.Done():
				}
				return ctx.Err()
			}})
			address := f.serveLoopback()
			connect := func() (*client, error) {
				conn, err := net.Dial("tcp", address)
				f.must(err)
				f.Cleanup(func() { _ = conn.Close() })
				return f.runHandshake(conn, testVolume+"/"+writer)
			}
			var hosts []*client
			for range export.MaxSessions {
				host, err := connect()
				f.must(err)
				f.must(host.sendRequest(cmdFlush, 0, 0, 0, ""))
				<-waiting
				hosts = append(hosts, host)
			}
			if _, err := connect(); err == nil {
				t.Error("a connection above the limit is accepted")
			}
			for range requests - 1 {
				f.must(hosts[0].sendRequest(cmdFlush, 0, 0, 0, ""))
			}
			f.must(hosts[0].Close())
			// The end of the old connection may arrive after the new one.
			host, err := connect()
			for tries := 0; err != nil && tries < 1000; tries++ {
				host, err = connect()
			}
			close(mirrorsAreBack)
			f.must(err)
			f.must(host.flush())
			for _, patient := range hosts[1:] {
				f.must(patient.expectSuccess())
			}
		})
	}
}

// TestStalledClientsHoldBoundedMemory starts 4 GiB of requests from clients that then stall. The
// heap must stay within the limit, other clients must be served, and all memory must be released
// afterwards.
func TestStalledClientsHoldBoundedMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, nil)
		f.ctx = t.Context()
		heap := func() int64 {
			var stats runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&stats)
			return int64(stats.HeapAlloc)
		}
		before := heap()
		var stalled []*client
		for v := range 8 {
			spec := f.spec
			spec.Share, spec.ID.Replica = cairn.ShareID(fmt.Sprint("v", v)), cairn.ReplicaID(fmt.Sprint("r", v))
			spec.Root, spec.Size = f.createFile("large", maxPayload), maxPayload
			_, err := f.e.Export(f.ctx, spec)
			f.must(err)
			for i := range 16 {
				c, err := f.connectToExport(string(spec.Share) + "/" + writer)
				f.must(err)
				// Stall by starting a write and never sending its payload.
				command := cmdWrite
				if i == 1 {
					// Stall by starting a read and never reading its reply.
					command = cmdRead
				}
				f.must(c.sendRequest(command, 0, 0, maxPayload, ""))
				stalled = append(stalled, c)
			}
		}
		synctest.Wait()
		if grown, limit := heap()-before, int64(export.NodeMemory+len(stalled)*256<<10); grown > limit {
			t.Errorf("the heap grew by %d MiB, want at most %d MiB", grown>>20, limit>>20)
		}
		other := f.mustConnect(writer)
		f.must(other.write(0, strings.Repeat("x", testSize)))
		for _, c := range append(stalled, other) {
			f.must(c.Close())
		}
		f.served.Wait()
		if !f.e.Memory.TryReserve(export.NodeMemory) {
			t.Error("memory is still reserved")
		}
	})
}

// TestRequestsWorkWhenMemoryBudgetIsExhausted checks that requests return the same results when the
// memory budget is exhausted.
func TestRequestsWorkWhenMemoryBudgetIsExhausted(t *testing.T) {
	f := newFixture(t, nil)
	f.e.Memory.Limit = 0
	c, data := f.mustConnect(writer), strings.Repeat("0123456", 3*pieceSize/7+100)
	f.must(c.write(5, data))
	f.checkOnDisk(5, data)
	for _, length := range []int{0, 10, pieceSize, len(data)} {
		if got, err := c.read(5, length); err != nil || got != data[:length] {
			t.Errorf("read of %d bytes returns other data (%v)", length, err)
		}
	}
	if c.write(testSize-pieceSize, data) == nil || f.mustConnect(reader).write(0, data) == nil {
		t.Error("an invalid write succeeded")
	}
	f.checkOnDisk(testSize-pieceSize, "\x00")
	f.must(c.flush())
	f.must(os.Truncate(f.spec.Root, 2*pieceSize))
	if _, err := c.read(0, 3*pieceSize); err == nil || !strings.Contains(err.Error(), "error 5") {
		t.Errorf("read that fails in its last piece: %v, want EIO", err)
	}
}
