package systemtest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/internal/fileserver/directory/directorytest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// fileServer is a server in the tutorial's cluster: three nodes with one interface, and no
// edited configuration.
type fileServer struct {
	*tenant
	address string // of the server files
}

func withFileServer(t *testing.T, body func(o *fileServer)) {
	t.Helper()
	skipUnlessVolumeSharesRun(t)
	withNetworkOf(t, local.Config{Executable: binary}, 8*time.Minute, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		n.mustSucceed(syscall.Mount("tmpfs", "/mnt", "tmpfs", 0, ""))
		n.mustSucceed(os.WriteFile("/mnt/password", []byte("secret\n"), 0o600))
		n.mustSucceed(n.Start(t.Context(), 3))
		n.mustRun(nil, "address-range", "add", "lan", serviceAddress+"-10.77.0.250"+bridgeBits)
		n.mustRun(nil, "protocol", "enable", "smb")
		body(&fileServer{tenant: &tenant{cluster: n.cluster, name: clientName, project: "team", server: "files"}})
	})
}

func (o *fileServer) createServer(args ...string) {
	o.t.Helper()
	var server cairnv1.ShareServer
	o.run(&server, append([]string{"share-server", "create", o.server}, args...)...)
	o.address = strings.TrimSuffix(server.GetAddresses()[0], bridgeBits)
}

// addShare creates a share that ann may write to.
func (o *fileServer) addShare(name, kind string) *replicatedShare {
	o.t.Helper()
	var created cairnv1.Share
	o.run(&created, "share", "create", name, "--size", "300MiB", "--type", kind, "--proto", "smb")
	o.allowAnn(name)
	return &replicatedShare{o.cluster, created.GetId(), ""}
}

func (o *fileServer) allowAnn(share string) {
	o.t.Helper()
	var allowed cairnv1.AllowAccessResponse
	o.run(&allowed, "access", "allow", share, "user", "ann", "rw")
	if password := allowed.GetPassword(); password.GetPassword() != "" {
		o.login = password.GetWho() + "%" + password.GetPassword()
	}
}

// await runs a program in a namespace until its output matches.
func (o *fileServer) await(namespace, pattern string, command ...string) {
	o.t.Helper()
	o.waitUntil(90*time.Second, fmt.Sprint(namespace, ": ", command), func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, 4*attemptTimeout)
		defer cancel()
		out, err := exec.CommandContext(ctx, "ip", append([]string{"netns", "exec", namespace}, command...)...).CombinedOutput()
		if !regexp.MustCompile(pattern).Match(out) {
			return false, errors.Join(fmt.Errorf("want %q in %q", pattern, out), err)
		}
		return true, nil
	})
}

// awaitFile runs the commands in a share, and expects the file to have the text of /mnt/password.
func (o *fileServer) awaitFile(namespace, share, commands, file string) {
	o.t.Helper()
	o.await(namespace, "secret", "smbclient", "//"+o.address+"/"+share, "-U", o.login, "-c", commands+"get "+file+" -")
}

func (o *fileServer) awaitList(shares ...string) {
	o.t.Helper()
	o.await(clientName, `\A`+strings.Join(shares, `\n`)+`\n\z`, "sh", "-c", `smbclient -gL "$0" -U "$1" | awk -F'|' '$1 == "Disk" {print $2}' | sort`, o.address, o.login)
}

// failOver disables the server's node, and returns it once the server is active on another.
func (o *fileServer) failOver(disable func(*local.Server) error) *local.Server {
	o.t.Helper()
	old := o.Server(o.getServer().GetNode())
	others := slices.DeleteFunc(slices.Clone(o.Servers()), func(s *local.Server) bool { return s == old })
	o.mustSucceed(disable(old))
	o.waitUntil(time.Minute, "the failover", func(context.Context) (bool, error) {
		if now := o.getServer(others...); now.GetNode() == old.Name || now.GetStatus() != "active" {
			return false, fmt.Errorf("%v", now)
		}
		return true, nil
	})
	return old
}

// TestFileServer follows docs/file-server.md, with a share that is older than the server, and one
// without standbys.
func TestFileServer(t *testing.T) {
	t.Parallel()
	withFileServer(t, func(o *fileServer) {
		old := o.addShare("old", cairn.MirroredShareType)
		atOldAddress := []string{"smbclient", "//" + serviceAddress + "/team~old", "-U", o.login, "-c", "put /mnt/password file; get file -"}
		o.expectOutput("share-server create files --project team", 0, `files +files +active`)
		o.createServer()
		docs, scans := o.addShare("docs", cairn.MirroredShareType), o.addShare("scans", cairn.MirroredShareType)
		o.awaitList("docs", "scans")
		o.await(clientName, "secret", atOldAddress...)
		for _, from := range []string{clientName, "n1", "n2", "n3"} {
			o.awaitFile(from, "docs", "put /mnt/password "+from+"; ", from)
		}

		o.createServer("--move-share", "old")
		o.awaitList("docs", "old", "scans")
		o.awaitFile(clientName, "old", "", "file")
		o.await(clientName, "NT_STATUS_(HOST_UNREACHABLE|IO_TIMEOUT)", append(atOldAddress, "-t", "2")...)
		o.addShare("scratch", cairn.DefaultType)
		o.awaitFile(clientName, "scratch", "put /mnt/password file; ", "file")
		for _, share := range []*replicatedShare{old, docs, scans} {
			share.awaitReplicasInSync(3)
		}

		lost := o.failOver((*local.Server).Kill)
		for _, from := range []string{clientName, "n1", "n2", "n3"} {
			o.awaitFile(from, "docs", "", from)
		}
		o.awaitFile(clientName, "scans", "put /mnt/password after; ", "after")
		o.awaitList("docs", "old", "scans")
		o.mustSucceed(lost.Start())
		o.awaitFile(clientName, "scratch", "", "file")
		o.awaitList("docs", "old", "scans", "scratch")
	})
}

// TestFileServerAddress checks that a taken address is not used, and that a server which the network
// does not let through is not healthy.
func TestFileServerAddress(t *testing.T) {
	t.Parallel()
	withFileServer(t, func(o *fileServer) {
		o.runCLI("share-server", "create", "files", "--project", "team", "--address", clientAddress).expectFailure(o.t, exitPrecondition, "has it")
		o.mustRun(nil, "share-server", "delete", "files")
		o.createServer()
		node := o.getServer().GetNode()
		o.mustSucceed(execCommand("nft", "add table bridge hypervisor; add chain bridge hypervisor filter { type filter hook prerouting priority 0; }; "+
			"add rule bridge hypervisor filter iifname to-"+node+" arp saddr ip "+o.address+" drop"))
		o.waitUntil(3*time.Minute, "a condition", func(context.Context) (bool, error) {
			return strings.Contains(o.runCLI("status").stdout, "must allow its MAC address"), nil
		})
	})
}

// TestFileServerDiscovery finds the server with clients that share no code with its daemons.
func TestFileServerDiscovery(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"wsdd2", "avahi-daemon", "wsdd", "llmnr-query", "mdns-scan"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install wsdd2 avahi-daemon wsdd llmnrd mdns-scan", program)
		}
	}
	withFileServer(t, func(o *fileServer) {
		o.createServer()
		o.mustSucceed(execCommand("ip", "-n", clientName, "route", "add", "default", "via", wires.Gate))
		resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "udp", o.address+":5353")
		}}
		discover := func() {
			o.await(clientName, "response: FILES IN A "+o.address, "llmnr-query", "-I", "out", "-T", "A", "FILES")
			o.await(clientName, `(?i)discovered files`, "timeout", "6", "wsdd", "--discovery", "--no-host", "-4", "-i", "out", "-v")
			o.await(clientName, `\+ files\._smb\._tcp\.local`, "timeout", "3", "mdns-scan")
			o.waitUntil(time.Minute, "the address of files.local", func(ctx context.Context) (bool, error) {
				found, err := resolver.LookupIP(ctx, "ip4", "files.local.")
				return len(found) == 1 && found[0].String() == o.address, err
			})
		}
		discover()
		// The daemons of a suspended node still run.
		process := o.findProcess()
		old := o.failOver(newSignalSender(syscall.SIGSTOP))
		before := o.countSentFrames(process)
		discover()
		if after := o.countSentFrames(process); after != before {
			o.t.Errorf("the suspended node's server has sent frames %s to %s beside its successor", before, after)
		}
		o.mustSucceed(old.Signal(syscall.SIGCONT))
	})
}

// TestFileServerInDomain logs in with Kerberos. The controller is behind a router of the nodes.
func TestFileServerInDomain(t *testing.T) {
	t.Parallel()
	withFileServer(t, func(o *fileServer) {
		o.mustSucceed(execCommand("ip", "-n", clientName, "address", "add", directorytest.Address+"/24", "dev", "out"))
		// The name server replies from the address of the route.
		o.mustSucceed(execCommand("ip", "-n", clientName, "route", "replace", wires.Base+bridgeBits, "dev", "out", "src", directorytest.Address))
		for _, s := range o.Servers() {
			o.mustSucceed(execCommand("ip", "-n", s.Name, "route", "add", "default", "via", clientAddress))
		}
		dc := directorytest.StartController(o.t, "/run/netns/"+clientName)
		o.mustSucceed(os.WriteFile("/mnt/admin", []byte(directorytest.AdminPassword), 0o600))
		o.createServer()
		o.run(nil, "security-service", "create", "corp", "active_directory", "--domain", directorytest.Domain, "--dns", directorytest.Address,
			"--user", "Administrator", "--password-file", "/mnt/admin")
		o.run(nil, "share-network", "attach", "files", "corp")
		var created cairnv1.Share
		o.run(&created, "share", "create", "docs", "--size", "300MiB", "--type", cairn.MirroredShareType)
		docs := &replicatedShare{o.cluster, created.GetId(), ""}
		o.run(nil, "access", "allow", "docs", "domain", `CORP\alice`, "rw")
		runAsAlice := func(commands string) {
			o.waitUntil(time.Minute, "alice's login with Kerberos", func(context.Context) (bool, error) {
				err := dc.SMB("smb://"+o.address+"/docs", "files", "alice", commands)
				return err == nil, err
			})
		}
		runAsAlice("put client.conf before")
		docs.awaitReplicasInSync(3)
		o.failOver((*local.Server).Kill)
		runAsAlice("get before /dev/null")
	})
}

func TestFileServerAfterTotalLoss(t *testing.T) {
	t.Parallel()
	testRebuildOfFileServer(t, (*fileServer).startAndRejoin)
}

// TestFileServerAfterLossOfItsNode rebuilds the cluster without the machine that had the server.
func TestFileServerAfterLossOfItsNode(t *testing.T) {
	t.Parallel()
	testRebuildOfFileServer(t, func(o *fileServer) {
		o.t.Cleanup(func() {
			if o.t.Failed() {
				o.t.Log(o.runCLI("why", "share/docs", "--project", o.project).stdout)
			}
		})
		o.startAndRejoinOnly(o.Servers()[1:2])
		o.mustRun(nil, "pool", "freeze", "n3/data")
	})
}

// testRebuildOfFileServer restores a share beside its original, and then rebuilds the cluster.
func testRebuildOfFileServer(t *testing.T, start func(*fileServer)) {
	withFileServer(t, func(o *fileServer) {
		o.mustSucceed(os.CopyFS("/mnt/nas", os.DirFS("../backup/testdata/repository"))) // Its key is cheap to derive.
		o.mustRun(nil, "repository", "add", "nas", "/mnt/nas", "--password-file", "/mnt/password")
		o.createServer()
		o.addShare("docs", cairn.MirroredShareType).awaitReplicasInSync(3)
		if o.getServer().GetNode() != "n3" {
			o.mustRun(nil, "share-server", "move", o.server, "--to", "n3")
		}
		o.awaitFile(clientName, "docs", "put /mnt/password file; ", "file")
		o.run(nil, "backup", "create", "docs", "--to", "nas")
		o.run(nil, "backup", "restore", "nas", "docs", "--as", "copy")
		o.allowAnn("copy")
		o.awaitFile(clientName, "copy", "", "file")
		o.run(nil, "backup", "create", "copy", "--to", "nas")
		var planned cairnv1.PlanStateBackupsResponse
		o.mustRun(&planned, "cluster", "backup-schedule", "1w", "--to", "nas")
		o.mustSucceed(os.WriteFile("/mnt/passphrase", []byte(planned.GetPassphrase()), 0o600))

		for _, s := range o.Servers() {
			o.mustSucceed(s.Kill())
			o.mustSucceed(os.RemoveAll(s.DataDir()))
			o.mustSucceed(os.RemoveAll(s.PoolDir()))
		}
		rebuilt := o.runLocalCommand("", "cluster", "rebuild", "/mnt/nas", "--config", o.Servers()[0].File, "--yes", "--password-file", "/mnt/password", "--passphrase-file", "/mnt/passphrase")
		if rebuilt.code != 0 {
			o.t.Fatalf("%s: exit %d: %s", rebuilt.command, rebuilt.code, rebuilt.stderr)
		}
		start(o)
		o.awaitFile(clientName, "docs", "", "file")
		o.awaitFile(clientName, "copy", "", "file")
		o.awaitList("copy", "docs")
	})
}
