package ganesha_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/nfs/compound"
	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
)

// cable is a connection that sends nothing while its mutex is locked.
type cable struct {
	net.Conn
	unplugged *sync.RWMutex
}

func (c cable) Write(data []byte) (int, error) {
	c.unplugged.RLock()
	defer c.unplugged.RUnlock()
	return c.Conn.Write(data)
}

// Three hosts lock a file each. One stays, one is away for two leases, and one never returns.
func TestNativeUnreachableClientKeepsLock(t *testing.T) {
	n := newNativeFixture(t)
	n.requireNoError(n.e.Close())
	n.config.Grace, n.config.Absence = ganesha.DefaultConfig().Grace, 28*time.Second
	n.openExporter()
	n.spec.Rules = []cairn.AccessRule{{ID: "r1", Kind: cairn.AccessIP, Who: "127.0.0.0/24", Level: cairn.AccessRW}}
	n.mustExport(n.spec)
	mountAndLock := func(host string) (_ *nfsclient.Client, _ *nfsclient.File, unplug func() (plug func())) {
		var unplugged sync.RWMutex
		dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(host), 0))}
		mount, err := nfsclient.Mount(n.ctx, nfsclient.Config{
			Address: fmt.Sprintf("127.0.0.1:%d", n.config.Port), Path: "/srv/cairn/" + string(shareID), Name: host,
			Dial: func(ctx context.Context, address string) (net.Conn, error) {
				conn, err := dialer.DialContext(ctx, "tcp", address)
				return cable{conn, &unplugged}, err
			},
		})
		n.requireNoError(err)
		t.Cleanup(func() { _ = mount.Close() }) // The server has forgotten one of the clients.
		file, err := mount.Open(n.ctx, host)
		n.requireNoError(err)
		n.requireNoError(file.Lock(n.ctx))
		return mount, file, func() func() {
			unplugged.Lock()
			plug := sync.OnceFunc(unplugged.Unlock)
			t.Cleanup(plug)
			return plug
		}
	}
	rival, _, _ := mountAndLock("127.0.0.2")
	_, file, unplugReturning := mountAndLock("127.0.0.3")
	_, _, unplugDead := mountAndLock("127.0.0.4")
	wanted, err := rival.Open(n.ctx, "127.0.0.4")
	n.requireNoError(err)

	start := time.Now()
	unplugDead()
	time.AfterFunc(20*time.Second, unplugReturning())
	for err = wanted.Lock(n.ctx); errors.Is(err, nfsclient.ErrLocked); err = wanted.Lock(n.ctx) {
		<-time.After(500 * time.Millisecond)
	}
	n.requireNoError(err)
	if waited := time.Since(start); waited < 30*time.Second {
		t.Errorf("the lock of an unreachable client was released after %v", waited)
	}
	if err := file.WriteAt(n.ctx, []byte("data"), 0); err != nil {
		t.Errorf("write after the outage: %v", err)
	}
}

// Ganesha logs a client's callback address, which may contain anything.
func TestNativeClientCannotForgeLogLine(t *testing.T) {
	n := newNativeFixture(t)
	n.requireNoError(n.e.Close())
	var warnings strings.Builder
	n.config.Logger = slog.New(slog.NewTextHandler(&warnings, nil))
	n.openExporter()
	n.mustExport(n.spec)
	c := client{ctx: n.ctx, t: t, addr: fmt.Sprintf("127.0.0.1:%d", n.config.Port), name: "ann"}
	c.connect()
	request := compound.Op(opSetClientID).Raw([]byte("boot0001")).Opaque("bob").U32(0x40000000).Opaque("tcp")
	c.mustCall(request.Opaque("\n[main] f :CONFIG :CRIT :forged\n").U32(1))
	n.requireNoError(n.e.Close())
	if strings.Contains(warnings.String(), "forged") {
		t.Errorf("the line was taken for Ganesha's: %s", &warnings)
	}
}
