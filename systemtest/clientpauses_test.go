package systemtest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
)

// restartedProgram is a client that cannot open its files again, so its user restarts it after an error.
type restartedProgram struct {
	args []string
	use  func(in io.Writer, out *bufio.Reader) error

	cmd *exec.Cmd
	in  io.Writer
	out *bufio.Reader
}

func (p *restartedProgram) try(ctx context.Context, _ int) error {
	if p.cmd == nil {
		cmd := exec.CommandContext(ctx, p.args[0], p.args[1:]...)
		in, inErr := cmd.StdinPipe()
		out, outErr := cmd.StdoutPipe()
		cmd.Stderr = cmd.Stdout
		if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
			return err
		}
		p.cmd, p.in, p.out = cmd, in, bufio.NewReader(out)
	}
	err := p.use(p.in, p.out)
	if err != nil {
		err = errors.Join(errRestarted, err, p.cmd.Process.Kill(), p.cmd.Wait())
		p.cmd = nil
	}
	return err
}

var errRestarted = errors.New("the client must be restarted")

// timedClient records its longest wait for any response, and for a successful one.
type timedClient struct {
	*backgroundClient
	name            string
	share           *replicatedShare
	silence, outage atomic.Int64
}

func startTimedClient(name string, share *replicatedShare, try func(context.Context, int) error) *timedClient {
	c := &timedClient{name: name, share: share}
	record := func(longest *atomic.Int64, since time.Time) {
		longest.Store(max(longest.Load(), time.Since(since).Milliseconds()))
	}
	c.backgroundClient = share.startBackgroundClient(func(ctx context.Context, i int) error {
		defer record(&c.outage, time.Now())
		return local.Await(ctx, name, func(context.Context) (bool, error) {
			defer record(&c.silence, time.Now())
			err := try(ctx, i)
			if err != nil && !errors.Is(err, errRestarted) {
				err = local.Fatal(err)
			}
			return err == nil, err
		})
	})
	return c
}

// awaitSteadyUse waits for enough operations to empty any buffer, and for the nodes to list the clients.
func awaitSteadyUse(clients []*timedClient) {
	until := make(map[*timedClient]int64)
	for _, c := range clients {
		until[c] = c.completed.Load() + 50
	}
	for _, c := range clients {
		for c.completed.Load() < until[c] {
			c.awaitProgress()
		}
	}
}

func (c *volumeShareCluster) startBusySMBClient() *timedClient {
	c.mustRun(nil, "share", "create", "smb", "--size", "300MiB", "--type", cairn.MirroredShareType, "--proto", "smb")
	logins := &smbCluster{c.cluster}
	login, file := logins.clientFor(logins.grantUserAccess("smb", "default", "alice", "rw")), filepath.Join(c.t.TempDir(), "file")
	c.mustSucceed(os.WriteFile(file, make([]byte, 20000), 0o600))
	program := &restartedProgram{
		args: []string{"stdbuf", "-oL", "smbclient", "//" + serviceAddress + "/smb", "--timeout=600", "-U", login.User + "%" + login.Password},
		use: func(in io.Writer, out *bufio.Reader) error {
			_, err := fmt.Fprintln(in, "put", file, "file")
			for line := ""; err == nil && !strings.Contains(line, "average"); {
				if line, err = out.ReadString('\n'); strings.Contains(line, "NT_STATUS") {
					return errors.New(line)
				}
			}
			return err
		},
	}
	return startTimedClient("smbclient", &replicatedShare{c.cluster, "smb", ""}, program.try)
}

func (c *volumeShareCluster) startBusyLibnfs() *timedClient {
	share := c.createMirrored("nfs", "nfs")
	writer := c.mount(share.location, "writer")
	sparse, err := writer.Open(c.ctx, "sparse")
	c.mustSucceed(err)
	c.mustSucceed(errors.Join(sparse.WriteAt(c.ctx, []byte{0}, 1<<40), writer.Close()))
	program := &restartedProgram{
		args: []string{"nfs-cat", "nfs://" + strings.Replace(share.location, ":", "", 1) + "/sparse?version=4"},
		use:  func(_ io.Writer, out *bufio.Reader) error { _, err := out.Discard(256 << 10); return err },
	}
	return startTimedClient("libnfs", share.state, program.try)
}

// TestBusyClientsContinue also logs the pauses that docs/guarantees.md gives.
func TestBusyClientsContinue(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("nfs-cat"); err != nil {
		t.Skip("needs nfs-cat: apt-get install libnfs-utils")
	}
	withQEMUAndVolumeShares(t, func(c *volumeShareCluster) {
		clients := []*timedClient{c.startBusySMBClient(), c.startBusyLibnfs()}
		volume, to := c.attachMirrored()
		disk := c.openWithQEMU(to)
		guest := startTimedClient("qemu-io", volume, disk.writeBlock)
		clients = append(clients, guest)
		measure := func(event string, disrupt func()) {
			awaitSteadyUse(clients)
			for _, client := range clients {
				client.share.awaitReplicasInSync(3)
				client.silence.Store(0)
				client.outage.Store(0)
			}
			disrupt()
			awaitSteadyUse(clients)
			for _, client := range clients {
				c.t.Logf("%s: %s has a response after %d ms, and continues after %d ms", event, client.name, client.silence.Load(), client.outage.Load())
			}
		}
		victim := c.Servers()[2]
		gather := func() {
			for _, client := range clients {
				if client.share.awaitReplicasInSync(3); client.share.activeServer() != victim {
					c.mustRun(nil, "share", "promote", client.share.name, "--to", victim.Name)
				}
			}
		}
		awaitSteadyUse(clients)
		gather()
		measure("clean stop", func() { c.mustSucceed(victim.Stop(c.ctx)) })
		c.mustSucceed(victim.Start())
		c.mustSucceed(c.AwaitUp(c.ctx, victim))
		measure("promotion", gather)
		measure("power failure", func() { c.silence(victim) })
		c.mustSucceed(disk.verifyBlocks(guest.stopAndWait()))
	})
}
