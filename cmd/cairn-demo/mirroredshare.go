package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/fileserver/volumefs"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// A mirrored share needs mounts, addresses and packet filters. Its step therefore runs in a child
// process with a cluster of its own. The kernel removes all of that with the child's namespaces.
const (
	// protocolVariable tells the child which protocol to use.
	protocolVariable = "CAIRN_DEMO_MIRRORED_SHARE"
	mirroredShare    = "team"
	shareAddresses   = "10.78.0.200-10.78.0.250" + network.ClientBits
	// shareRecords is how many files the client writes before the kill, and after it.
	shareRecords = 25
)

func inNamespaces(command ...string) []string {
	return append([]string{"--mount", "--propagation", "private", "--net", "--pid", "--mount-proc", "--kill-child", "--"}, command...)
}

// chooseShareProtocol returns the protocol over which this machine can serve a mirrored share.
func chooseShareProtocol(ctx context.Context) (cairn.Protocol, error) {
	if os.Geteuid() != 0 {
		return "", errors.New("it needs root")
	}
	protocol := cairn.ProtocolNFS
	if _, err := tool.Find("ganesha.nfsd"); err != nil {
		if _, err := tool.Find("smbd"); err != nil {
			return "", errors.New("neither NFS-Ganesha nor Samba is installed")
		}
		protocol = cairn.ProtocolSMB
	}
	if err := volumefs.CheckMachine(); err != nil {
		return "", err
	}
	for _, probe := range [][]string{{"ip", "link", "add", "type", "veth"}, {"nft", "list", "tables"}} {
		if _, err := tool.Find(probe[0]); err != nil {
			return "", fmt.Errorf("%s is not installed; it needs iproute2 and nftables", probe[0])
		}
		if _, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "unshare", Args: inNamespaces(probe...)}); err != nil {
			return "", fmt.Errorf("it needs a private network: %w", err)
		}
	}
	return protocol, nil
}

func (d *demo) demonstrateShareFailover(ctx context.Context) (string, error) {
	protocol, err := chooseShareProtocol(ctx)
	if err != nil {
		return "", fmt.Errorf("%w: %s", errSkipped, strings.Join(strings.Fields(err.Error()), " "))
	}
	self, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("own path: %w", err)
	}
	dir := filepath.Join(d.dir, "mirrored-share")
	if err := os.Mkdir(dir, 0o755); err != nil {
		return "", err
	}
	var failure bytes.Buffer
	child, err := tool.Start(tool.Spec{
		Name: "unshare", Args: inNamespaces(self, "--cairn", d.binary, "--dir", dir),
		Env: []string{protocolVariable + "=" + string(protocol)}, Stdout: d.out, Stderr: &failure,
	})
	if err != nil {
		return "", err
	}
	select {
	case <-child.Done():
	case <-ctx.Done():
		return "", errors.Join(ctx.Err(), child.Kill())
	}
	if err := child.Wait(); err != nil {
		return "", fmt.Errorf("%s: %w", bytes.TrimSpace(failure.Bytes()), err)
	}
	return "its three servers had private networks and mounts, which are gone", nil
}

// failOverShare is the child's work. The servers end with it, because it has PID 1.
func (d *demo) failOverShare(ctx context.Context, protocol cairn.Protocol) error {
	if os.Getpid() != 1 {
		return fmt.Errorf("%s: is only for the demonstration's own child process; unset it", protocolVariable)
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	if err := d.startFileServers(ctx, protocol); err != nil {
		return err
	}
	if err := d.runCLI(ctx, nil, "address-range", "add", "lan", shareAddresses); err != nil {
		return err
	}
	var share cairnv1.Share
	if err := d.runCLI(ctx, &share, "share", "create", mirroredShare, "--size", "1GiB", "--type", cairn.MirroredShareType, "--proto", string(protocol)); err != nil {
		return err
	}
	mount := d.mountNFS
	if protocol == cairn.ProtocolSMB {
		mount = d.mountSMB
	}
	files, err := mount(ctx)
	if err != nil {
		return err
	}
	return d.killShareNode(ctx, share.GetId(), files)
}

func (d *demo) startFileServers(ctx context.Context, protocol cairn.Protocol) error {
	const servers = 3
	wires, err := network.New(ctx, servers)
	if err != nil {
		return err
	}
	if err := wires.CreateClientNetwork(ctx, servers); err != nil {
		return err
	}
	config := local.Config{Dir: d.dir, Base: netip.MustParseAddr(network.Base), PoolDriver: "dir", PoolSize: "10GiB"}
	if protocol == cairn.ProtocolNFS {
		config.Clients = netip.MustParseAddr(network.ClientBase)
	} else {
		config.ExtraConfig = "[smb]\n"
	}
	if config.Executable, err = network.Wrap(d.binary, d.dir, "cairn-in-network"); err != nil {
		return err
	}
	if d.cluster, err = local.New(config); err != nil {
		return err
	}
	return d.cluster.Start(ctx, servers)
}

func (d *demo) killShareNode(ctx context.Context, id string, files shareClient) error {
	api, err := d.cluster.API(d.cluster.Servers()...)
	if err != nil {
		return err
	}
	primary, err := d.awaitMirrorsInSync(ctx, api, id)
	if err != nil {
		return err
	}
	var pause time.Duration
	for n := range 2 * shareRecords {
		began := time.Now()
		if n == shareRecords {
			if err := d.cluster.Server(primary.GetNode()).Kill(); err != nil {
				return err
			}
		}
		if err := files.write(ctx, fileNameOfRecord(n), contentOfRecord(n)); err != nil {
			return err
		}
		pause = max(pause, time.Since(began))
	}
	for n := range 2 * shareRecords {
		if content, err := files.read(ctx, fileNameOfRecord(n)); err != nil {
			return err
		} else if content != contentOfRecord(n) {
			return fmt.Errorf("mismatch: %s contains %q", fileNameOfRecord(n), content)
		}
	}
	state, err := files.verifySession(ctx)
	if err != nil {
		return err
	}
	d.printf("        process of %s, which serves the share, killed; the client paused for %s", primary.GetNode(), roundDuration(pause))
	d.printf("        %d files acknowledged and read back, all the same; %s", 2*shareRecords, state)
	return nil
}
