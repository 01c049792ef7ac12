package nbd

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/disk"
)

// faultFixture exports a volume from a FUSE disk that fails on demand. The server runs in a child
// process, because a process that waits for its own FUSE disk cannot be killed.
type faultFixture struct {
	*fixture
	disk   *disk.Disk
	socket string
	server *exec.Cmd
	stdin  io.Writer
	stdout *bufio.Scanner
}

const serverRootEnv = "CAIRN_TEST_NBD"

// TestFaultyDisk tests power loss, a hung disk and a failed flush. In the child process it acts as
// the server: it exports the given volume and executes commands from stdin.
func TestFaultyDisk(t *testing.T) {
	if root := os.Getenv(serverRootEnv); root != "" {
		runServerProcess(t, root)
		return
	}
	if _, err := os.Stat("/dev/fuse"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and /dev/fuse")
	}
	t.Run("power fails", func(t *testing.T) { newFaultFixture(t).testPowerLoss() })
	t.Run("hangs", func(t *testing.T) { newFaultFixture(t).testHungDisk() })
	t.Run("fails a flush", func(t *testing.T) { newFaultFixture(t).testFailedFlush() })
}

func runServerProcess(t *testing.T, root string) {
	f := newFixture(t, nil)
	f.ctx = t.Context()
	f.must(f.e.Unexport(f.ctx, f.spec.ID))
	f.spec.Root = root
	f.mustExport()
	listener, err := net.Listen("unix", filepath.Join(f.TempDir(), "nbd.sock"))
	f.must(err)
	go func() { _ = f.e.Serve(f.ctx, listener) }()
	fmt.Println(">", listener.Addr())
	reportRequest := sync.OnceFunc(func() { fmt.Println("> a request is in progress") })
	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); {
		timeout := testTimeout
		command, isBrief := strings.CutSuffix(commands.Text(), " briefly")
		if isBrief {
			timeout = 200 * time.Millisecond
		}
		ctx, cancel := context.WithTimeout(f.ctx, timeout)
		var err error
		switch command {
		case "unexport":
			err = f.e.Unexport(ctx, f.spec.ID)
		case "fence":
			err = f.e.Fence(ctx, f.spec.ID.Replica, f.spec.Epoch+1)
		case "watch":
			f.guard.setCheck(func() error { reportRequest(); return nil })
		case "export":
			_, err = f.e.Export(f.ctx, f.spec)
		}
		cancel()
		fmt.Println(">", errors.Is(err, cairn.ErrTimeout), err)
	}
}

func newFaultFixture(t *testing.T) *faultFixture {
	f := &faultFixture{fixture: newFixture(t, nil)}
	backing, at := t.TempDir(), t.TempDir()
	var err error
	f.disk, err = disk.Mount(backing, at)
	f.must(err)
	f.Cleanup(func() { f.must(f.disk.Close()) })
	f.must(os.WriteFile(filepath.Join(backing, "volume"), make([]byte, testSize), 0o600))
	// Point checkOnDisk at the backing file, bypassing the FUSE disk that injects faults.
	f.spec.Root = filepath.Join(backing, "volume")
	f.server = exec.CommandContext(f.ctx, os.Args[0], "-test.run=^TestFaultyDisk$")
	f.server.Env = append(os.Environ(), serverRootEnv+"="+filepath.Join(at, "volume"), "TMPDIR="+t.TempDir())
	f.server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	f.stdin, err = f.server.StdinPipe()
	f.must(err)
	out, err := f.server.StdoutPipe()
	f.must(err)
	f.stdout = bufio.NewScanner(out)
	f.must(f.server.Start())
	f.Cleanup(f.killServer)
	f.socket = f.readResponse()
	return f
}

// killServer sends SIGKILL to the server and waits for it to exit.
func (f *faultFixture) killServer() {
	f.disk.Set(disk.Fault{})
	_ = f.server.Process.Kill()
	_ = f.server.Wait() // Ignore the error: Wait fails because of the kill, or on a second call.
}

// readResponse returns the server's next response line.
func (f *faultFixture) readResponse() string {
	f.Helper()
	for f.stdout.Scan() {
		if line, ok := strings.CutPrefix(f.stdout.Text(), "> "); ok {
			return line
		}
	}
	f.Fatal("the server process exited")
	return ""
}

func (f *faultFixture) sendServerCommand(what string) string {
	f.Helper()
	_, err := fmt.Fprintln(f.stdin, what)
	f.must(err)
	return f.readResponse()
}

func (f *faultFixture) newClient() *client {
	f.Helper()
	conn, err := net.Dial("unix", f.socket)
	f.must(err)
	f.Cleanup(func() { _ = conn.Close() })
	c, err := f.runHandshake(conn, testVolume+"/"+writer)
	f.must(err)
	return c
}

// testPowerLoss checks that writes acknowledged as durable survive a power failure. An unflushed
// write must be lost, which proves that the test can fail.
func (f *faultFixture) testPowerLoss() {
	one, other := f.newClient(), f.newClient()
	f.must(one.write(0, "flushed on another connection"))
	f.must(other.flush())
	f.must(one.sendRequest(cmdWrite, flagFUA, 4096, 3, "FUA"))
	f.must(one.expectSuccess())
	f.must(one.write(8192, "lost"))
	f.killServer()
	_, err := f.disk.DropUnsynced(false)
	f.must(err)
	f.checkOnDisk(0, "flushed on another connection")
	f.checkOnDisk(4096, "FUA")
	f.checkOnDisk(8192, "\x00\x00\x00\x00")
}

// testHungDisk checks that Fence and Unexport time out while the disk hangs, and that Unexport
// succeeds once it responds.
func (f *faultFixture) testHungDisk() {
	c := f.newClient()
	f.sendServerCommand("watch")
	f.disk.Set(disk.Fault{Hang: true})
	f.must(c.sendRequest(cmdWrite, 0, 0, 1, "x"))
	f.must(c.sendRequest(cmdFlush, 0, 0, 0, ""))
	f.readResponse()
	for _, order := range []string{"fence", "unexport", "unexport"} {
		if response := f.sendServerCommand(order + " briefly"); !strings.HasPrefix(response, "true ") {
			f.Errorf("%s while the disk hangs: %s; want a timeout", order, response)
		}
	}
	f.disk.Set(disk.Fault{})
	if response := f.sendServerCommand("unexport"); response != "false <nil>" {
		f.Errorf("unexport after the disk recovered: %s", response)
	}
	f.checkDisconnected("a client of an unexported volume", c)
}

// testFailedFlush checks that after a failed flush, all flushes on all connections fail until the
// volume is exported again.
func (f *faultFixture) testFailedFlush() {
	one, other := f.newClient(), f.newClient()
	f.must(one.write(0, "x"))
	f.disk.Set(disk.Fault{Err: syscall.EIO})
	if err := one.flush(); err == nil {
		f.Error("flush succeeded although the disk failed it")
	}
	f.disk.Set(disk.Fault{})
	for what, c := range map[string]*client{"the same": one, "another": other, "a new": f.newClient()} {
		if err := c.flush(); err == nil || !strings.Contains(err.Error(), "error 5") {
			f.Errorf("a flush on %s connection after one has failed: %v, want EIO", what, err)
		}
	}
	if response := f.sendServerCommand("unexport") + f.sendServerCommand("export"); response != "false <nil>false <nil>" {
		f.Errorf("export again: %s", response)
	}
	f.must(f.newClient().flush())
}
