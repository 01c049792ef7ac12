package systemtest

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/drivers/tool"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// expectOutput runs a command line. pattern must match its stdout followed by its stderr.
func (c *cluster) expectOutput(line string, code int, pattern string) {
	c.t.Helper()
	o := c.runCLI(strings.Fields(line)...)
	if o.code != code || !regexp.MustCompile("(?s)"+pattern).MatchString(o.stdout+o.stderr) {
		c.t.Fatalf("%s: exit %d, want %d and %q:\n%s%s", o.command, o.code, code, pattern, o.stdout, o.stderr)
	}
}

// awaitOutput repeats a command line until pattern matches its stdout.
func (c *cluster) awaitOutput(line, pattern string) {
	c.t.Helper()
	c.waitUntil(time.Minute, line+" shows "+pattern, func(context.Context) (bool, error) {
		return regexp.MatchString("(?s)"+pattern, c.runCLI(strings.Fields(line)...).stdout)
	})
}

// TestClusterSettings sets protocols and a repository on running servers. Only n3 has its own section.
func TestClusterSettings(t *testing.T) {
	t.Parallel()
	skipUnlessVolumeSharesRun(t)
	withCustomNetwork(t, func(t *testing.T) (*wires.Network, error) { return createBridge(t, 3) }, func(t *testing.T, n *networkCluster) {
		for i := range 3 {
			s, err := n.Prepare()
			n.mustSucceed(err)
			if text, err := os.ReadFile(s.File); i == 2 {
				n.mustSucceed(err)
				n.mustSucceed(os.WriteFile(s.File, append(text, "[smb]\nignore_size = true\n"...), 0o600))
			}
		}
		// Servers do not see the mounts that follow their start.
		n.mustSucceed(syscall.Mount("tmpfs", "/mnt", "tmpfs", 0, ""))
		installSamba := n.hideProgram("smbd")
		n.mustSucceed(n.Start(t.Context(), 3))
		n.mustRun(nil, "address-range", "add", "lan", serviceAddress+"-10.77.0.250"+bridgeBits)
		n.enableSMBBeforeItIsInstalled(installSamba)
		smbclient := n.createSMBShare()
		n.mustSucceed(smbclient("put /etc/passwd file"))
		n.changeProtocols()
		n.addRepository()

		for _, s := range n.Servers() {
			n.mustSucceed(s.Kill())
		}
		n.mustSucceed(n.Server("n1").Start())
		n.mustSucceed(n.Server("n2").Start())
		n.waitUntil(time.Minute, "the share is served without n3", func(context.Context) (bool, error) {
			return smbclient("get file /dev/null") == nil, nil
		})
		n.expectOutput("protocol list", 0, `smb +- +n1:applied n2:applied n3:unknown`)
	})
}

// hideProgram covers a program with a copy that is not executable until the result is called.
func (n *networkCluster) hideProgram(name string) (install func()) {
	path, err := exec.LookPath(name)
	n.mustSucceed(err)
	program, err := os.ReadFile(path)
	n.mustSucceed(err)
	cover := filepath.Join(n.t.TempDir(), name)
	n.mustSucceed(os.WriteFile(cover, program, 0o600))
	n.mustSucceed(syscall.Mount(cover, path, "", syscall.MS_BIND, ""))
	return func() { n.mustSucceed(os.Chmod(cover, 0o755)) }
}

func (n *networkCluster) enableSMBBeforeItIsInstalled(install func()) {
	n.expectOutput("protocol enable smb", exitPrecondition, `n1:failed n2:failed n3:file.*apt-get install samba.*not in effect on n1, n2`)
	install()
	n.awaitOutput("protocol list", `smb +- +n1:applied n2:applied n3:file`)
	n.expectOutput("config show --node n1", 0, `smb.ignore_size +false +default`)
	n.expectOutput("config show --node n3", 0, `smb.ignore_size +true +file`)
}

// createSMBShare creates the share "team" on n1, and returns a client for it.
func (n *networkCluster) createSMBShare() func(command string) error {
	var allowed cairnv1.AllowAccessResponse
	n.mustRun(nil, "share", "create", "team", "400MiB", "--type", cairn.MirroredShareType, "--proto", "smb")
	n.mustRun(&allowed, "access", "allow", "team", "user", "ann", "rw")
	share := &replicatedShare{n.cluster, "team", ""}
	share.awaitReplicasInSync(3)
	if share.activeServer().Name != "n1" {
		n.mustRun(nil, "share", "promote", "team", "--to", "n1")
	}
	return func(command string) error {
		ctx, cancel := context.WithTimeout(n.t.Context(), 20*time.Second)
		defer cancel()
		_, err := runProgram(ctx, "smbclient", "//"+serviceAddress+"/team", "-U", allowed.GetPassword().GetWho()+"%"+allowed.GetPassword().GetPassword(), "-c", command)
		return err
	}
}

func (n *networkCluster) changeProtocols() {
	n.expectOutput("protocol enable smb encrypt=true", exitPrecondition, `n1:waiting.*serves share/team`)
	n.awaitOutput("protocol list", `n1:waiting n2:applied`) // n2 may have had the share until now.
	n.expectOutput("config show --node n1", 0, `smb.encrypt +false +default`)
	n.expectOutput("config show --node n2", 0, `smb.encrypt +true +cluster`)
	n.awaitOutput("status", `node/n3: degraded[^\n]*\[smb\] of the node's file drops the cluster's encrypt = true`)
	n.expectOutput("protocol enable smb encrypt=", 0, `n1:applied n2:applied`)
	n.waitUntil(time.Minute, "the condition of n3 ends", func(context.Context) (bool, error) {
		status := n.runCLI("status").stdout
		return status != "" && !strings.Contains(status, "[smb]"), nil
	})
	n.expectOutput("protocol enable smb port=4450", exitConflict, `would cut off the clients of share/team`)
	n.expectOutput("protocol disable smb", exitConflict, `share/team`)

	n.expectOutput("protocol enable nfs root=/etc", exitUsage, `cannot be set for the cluster`)
	n.expectOutput("protocol enable nfs port=445", exitPrecondition, `port 445 belongs to smb`)
	n.expectOutput("protocol enable nfs port=", 0, `n1:applied n2:applied n3:applied`)
	n.expectOutput("pool show n2/data", 0, `nfs`)
	n.expectOutput("protocol disable nfs", 0, `disabled`)
	n.expectOutput("share create more 400MiB --type mirrored-share --proto nfs", exitPrecondition, `nfs`)
}

func (n *networkCluster) addRepository() {
	n.mustSucceed(os.Symlink("/etc", "/mnt/link"))
	n.mustSucceed(os.MkdirAll("/mnt/photos/2020", 0o755))
	n.expectOutput("repository add nas /mnt/link/cairn", exitUsage, `is a link to /etc`)
	n.expectOutput("repository add nas /mnt/photos", exitPrecondition, `has other files`)
	n.expectOutput("repository add nas /mnt/unmounted/cairn", exitPrecondition, `mount the storage first`)

	var added cairnv1.AddRepositoryResponse
	var racing sync.WaitGroup
	racing.Go(func() { n.runCLI("repository", "add", "nas", "/mnt/nas") })
	n.mustRun(&added, "repository", "add", "nas", "/mnt/nas")
	racing.Wait()
	if keys, err := os.ReadDir("/mnt/nas/keys"); len(keys) != 1 {
		n.t.Errorf("two requests have left the keys %v, %v; want one", keys, err)
	}
	n.expectOutput("repository add other /mnt/nas/inner --dry-run", exitUsage, `overlaps /mnt/nas`)
	n.expectOutput("repository add nas /mnt/nas --password-file /proc/sys/kernel/random/uuid", exitPrecondition, `has another password`)

	// Storage that is not mounted must not get a new repository.
	n.mustSucceed(os.Rename("/mnt/nas", "/mnt/away"))
	n.awaitOutput("repository list", `n1:failed n2:failed n3:failed`)
	n.expectOutput("repository add nas /mnt/nas", exitPrecondition, `does not exist at /mnt/nas`)

	// Nor may a backup go to another repository that has the same password.
	file := filepath.Join(n.t.TempDir(), "password")
	n.mustSucceed(os.WriteFile(file, []byte(added.GetPassword()+"\n"), 0o600))
	restic := func(command string) {
		_, err := runProgram(n.t.Context(), "restic", "--no-cache", "--repo", "/mnt/nas", "--password-file", file, command)
		n.mustSucceed(err)
	}
	restic("init")
	n.expectOutput("backup create team --to nas", exitPrecondition, `has another repository`)
	n.mustSucceed(errors.Join(os.RemoveAll("/mnt/nas"), os.Rename("/mnt/away", "/mnt/nas")))
	n.awaitOutput("repository list", `n1:applied n2:applied n3:applied`)

	n.expectOutput("repository add nas /mnt/moved", exitConflict, `is at /mnt/nas`)
	n.expectOutput("repository add nas /mnt/nas -o json", 0, added.GetPassword())
	n.mustRun(nil, "project", "set", "default", "--backup-schedule", "1d", "--backup-to", "nas", "--backup-keep", "7")
	n.awaitOutput("backup list nas", "team")
	n.expectOutput("repository remove nas", exitConflict, `project/default`)

	// The printed password must open the backups without Cairn, and no node may have stored it.
	restic("snapshots")
	for _, s := range n.Servers() {
		check := func(path string, entry fs.DirEntry, err error) error {
			if err != nil || entry != nil && !entry.Type().IsRegular() {
				return nil //nolint:nilerr // The server removes temporary files meanwhile.
			}
			if data, _ := os.ReadFile(path); bytes.Contains(data, []byte(added.GetPassword())) {
				n.t.Errorf("%s has the password", path)
			}
			return nil
		}
		n.mustSucceed(filepath.WalkDir(s.DataDir(), check))
		n.mustSucceed(check(s.Log, nil, nil))
	}
}

// TestFailoverWaitsForNodeThatServesNBD takes the port of each standby. The volume must be at risk,
// and fail over to the first node that gets its port back.
func TestFailoverWaitsForNodeThatServesNBD(t *testing.T) {
	t.Parallel()
	skipUnlessInstalled(t, "nbdkit")
	withCustomNetwork(t, func(t *testing.T) (*wires.Network, error) { return createBridge(t, 3) }, func(t *testing.T, n *networkCluster) {
		for range 3 {
			s, err := n.Prepare()
			n.mustSucceed(err)
			text, err := os.ReadFile(s.File)
			n.mustSucceed(err)
			n.mustSucceed(os.WriteFile(s.File, regexp.MustCompile(`\[nbd\]\n.*\n`).ReplaceAll(text, nil), 0o600))
		}
		n.mustSucceed(n.Start(t.Context(), 3))
		n.expectOutput("protocol enable nbd", 0, `n1:applied n2:applied n3:applied`)
		var created cairnv1.Share
		n.mustRun(&created, "volume", "create", "db", "16MiB", "--type", "mirrored")
		n.mustRun(nil, "volume", "attach", "db", "--host", "web1")
		volume := &replicatedShare{n.cluster, created.GetId(), ""}
		first := volume.activeServer()
		var last *local.Server
		var freePort func() error
		for _, s := range n.Servers() {
			if s == first {
				continue
			}
			n.mustSucceed(s.Stop(t.Context()))
			other, err := tool.Start(tool.Spec{Name: "ip", Args: []string{"netns", "exec", s.Name, "nbdkit", "--foreground", "null"}, OwnGroup: true})
			n.mustSucceed(err)
			kill := sync.OnceValue(other.Kill)
			t.Cleanup(func() { n.mustSucceed(kill()) })
			last, freePort = s, kill
			n.waitUntil(time.Minute, "nbdkit has the port", func(ctx context.Context) (bool, error) {
				conn, err := new(net.Dialer).DialContext(ctx, "tcp", s.Host+":10809")
				return err == nil && conn.Close() == nil, nil
			})
			n.mustSucceed(s.Start())
			n.awaitOutput("protocol list", s.Name+":failed")
			volume.awaitReplicasInSync(3)
		}
		n.awaitOutput("status", `volume/db.*at risk.*another program has port 10809`)
		n.mustSucceed(first.Kill())
		n.awaitOutput("status", first.Name+" is down")
		n.mustSucceed(freePort())
		n.waitUntil(time.Minute, "the failover to "+last.Name, func(context.Context) (bool, error) { return volume.activeServer() == last, nil })
	})
}
