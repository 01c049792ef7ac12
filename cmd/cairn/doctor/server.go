package doctor

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/drivers/nfs"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/version"
)

// Server checks what a server with this configuration needs on this machine.
func Server(config node.Config) []Check {
	checks := []Check{
		{"data directory", func(context.Context) Finding { return dataDir(config) }},
		{"certificate", func(context.Context) Finding { return certificate(config.HTTPS) }},
	}
	for _, one := range node.Tools(config) {
		checks = append(checks, Check{"tool " + one.Name, func(ctx context.Context) Finding { return storageTool(ctx, one) }})
	}
	for _, pool := range config.Pools {
		checks = append(checks, Check{"pool " + pool.Name, func(ctx context.Context) Finding { return storage(ctx, config, pool) }})
	}
	if config.ISCSI != nil && config.ISCSI.Server == node.ISCSITgt {
		checks = append(checks, Check{"tool tgtd", func(context.Context) Finding { return program("tgtd", "tgt") }})
	}
	if config.NFS != nil && config.NFS.Server == node.NFSKernel {
		checks = append(checks, Check{"NFS server", nfsServer})
	}
	for name, backup := range config.Backups {
		checks = append(checks, Check{"backup " + name, func(context.Context) Finding { return passwordFile(backup) }})
	}
	for name, hook := range config.Webhooks {
		checks = append(checks, Check{"webhook " + name, func(context.Context) Finding { return webhookSecret(name, hook) }})
	}
	return slices.Concat(checks, startChecks(config), ports(config))
}

func dataDir(config node.Config) Finding {
	switch info, err := os.Stat(config.DataDir); {
	case errors.Is(err, fs.ErrNotExist):
		return advice("%s does not exist; cairn cluster init or cairn node join creates it", config.DataDir)
	case err != nil:
		return problem("%v", err)
	case !info.IsDir():
		return problem("data_dir %s: is not a directory; remove the file, or name another one", config.DataDir)
	}
	if err := unix.Access(config.DataDir, unix.W_OK); errors.Is(err, unix.EROFS) {
		return problem("data_dir %s: %v; mount it for writing", config.DataDir, err)
	}
	id, err := cluster.LoadIdentity(config.DataDir)
	switch {
	case errors.Is(err, cairn.ErrNotFound):
		return advice("%s does not belong to a cluster yet; create one with cairn cluster init, or join one with cairn node join", config.DataDir)
	case errors.Is(err, fs.ErrPermission):
		return problem("data_dir %s: is readable by the server's user only; run this command as that user, such as with sudo", config.DataDir)
	case err != nil:
		return problem("%v", err)
	case config.Name != "" && config.Name != id.Name:
		return problem("data_dir %s: belongs to node %s, but the configuration is for %s; set name = %q", config.DataDir, id.Name, config.Name, id.Name)
	}
	if end := id.Credential().Leaf.NotAfter; time.Now().After(end) {
		return advice("the certificate of node %s expired on %s; the server gets a new one when it reaches another node", id.Name, end.Format(time.DateOnly))
	}
	return ok("node %s of cluster %s", id.Name, id.Cluster.Name)
}

// endsSoon is when an operator is told of a certificate that Cairn does not renew.
const endsSoon = 30 * 24 * time.Hour

func certificate(config node.HTTPSConfig) Finding {
	own, err := config.Load()
	switch {
	case err != nil:
		return problem("%v", err)
	case own == nil:
		return ok("the cluster's own, which it renews")
	}
	end := own.Leaf.NotAfter
	switch left := time.Until(end); {
	case left < 0:
		return problem("https.certificate %s: expired on %s; replace the file, then run: systemctl reload cairn", config.Certificate, end.Format(time.DateOnly))
	case left < endsSoon:
		return advice("%s expires on %s; replace the file, then run: systemctl reload cairn", config.Certificate, end.Format(time.DateOnly))
	}
	return ok("%s is valid until %s", config.Certificate, end.Format(time.DateOnly))
}

func storageTool(ctx context.Context, one version.Tool) Finding {
	found, err := one.Read(ctx, tool.NewMachine())
	switch {
	case errors.Is(err, cairn.ErrNotSupported):
		return problem("%s: %s does not start, or does not print its version; install it", one.Name, one.Ask)
	case err != nil:
		return problem("%s", said(err))
	case one.Note(found) != "":
		return advice("%s", one.Note(found))
	}
	return ok("%s", found)
}

// program looks for one that does not tell its version.
func program(name, pkg string) Finding {
	path, err := tool.Find(name)
	if err != nil {
		return problem("%s; install the package %s", said(err), pkg)
	}
	return ok("%s", path)
}

func storage(ctx context.Context, config node.Config, pool node.PoolConfig) Finding {
	var look tool.Cmd
	switch pool.Driver {
	case node.DriverZFS:
		zpool, _, _ := strings.Cut(pool.ZFS.Dataset, "/") // what is below it is made
		look = tool.Cmd{Name: "zfs", Args: []string{"list", "-H", "-o", "name", zpool}}
	case node.DriverLVM:
		look = tool.Cmd{Name: "lvm", Args: []string{"lvs", "--readonly", "--noheadings", "-o", "vg_name", strings.TrimSuffix(pool.LVM.VolumeGroup+"/"+pool.LVM.ThinPool, "/")}}
	default:
		return directory(config, pool)
	}
	if _, err := tool.Find(look.Name); err != nil {
		return advice("not checked: %s", said(err))
	}
	if _, err := tool.NewMachine().Run(ctx, look); err != nil {
		return problem("pool %q: %s", pool.Name, said(err))
	}
	return ok("%s", look.Args[len(look.Args)-1])
}

// directory looks at a pool of driver dir or btrfs.
func directory(config node.Config, pool node.PoolConfig) Finding {
	used, _, err := node.PoolUsed(config.DataDir, pool.Name)
	if err != nil {
		return problem("pool %q: %v", pool.Name, err)
	}
	info, err := os.Stat(pool.Path)
	if errors.Is(err, fs.ErrNotExist) && !used && pool.Driver == node.DriverDir {
		if err := unix.Access(filepath.Dir(pool.Path), unix.W_OK); err == nil {
			return ok("%s will be created", pool.Path)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return problem("pool %q: cannot create %s: %v; correct path, or run this command as the server's user", pool.Name, pool.Path, err)
		}
		return problem("pool %q: directory %s does not exist; mount its disk, or create it", pool.Name, filepath.Dir(pool.Path))
	}
	switch {
	case err != nil:
		return problem("pool %q: %v; mount its disk, or correct path", pool.Name, err)
	case !info.IsDir():
		return problem("pool %q: path %s is not a directory", pool.Name, pool.Path)
	}
	var space unix.Statfs_t
	if err := unix.Statfs(pool.Path, &space); err != nil {
		return problem("pool %q: %s: %v", pool.Name, pool.Path, err)
	}
	if pool.Driver == node.DriverBtrfs && uint32(space.Type) != unix.BTRFS_SUPER_MAGIC {
		return problem("pool %q: %s is not on btrfs; mount its disk, or choose driver = \"dir\"", pool.Name, pool.Path)
	}
	if space.Blocks == 0 {
		return problem("pool %q: %s is on a file system without a size; correct path", pool.Name, pool.Path)
	}
	if err := unix.Access(pool.Path, unix.W_OK); err != nil {
		return problem("pool %q: cannot write to %s: %v; correct path, or run this command as the server's user", pool.Name, pool.Path, err)
	}
	if id, err := cluster.LoadIdentity(config.DataDir); err == nil {
		err := pooldir.Check(pool.Path, cairn.MakePoolID(id.Node, pool.Name))
		if err != nil && (used || !errors.Is(err, pooldir.ErrNoMark)) {
			return problem("pool %q: %s: %s", pool.Name, pool.Path, said(err))
		}
	}
	return ok("%s, %s free", pool.Path, cairn.FormatSize(int64(space.Bavail)*space.Bsize))
}

func nfsServer(ctx context.Context) Finding {
	if err := nfs.Running(ctx); err != nil {
		return problem("%s", said(err))
	}
	return ok("runs")
}

func passwordFile(backup node.BackupConfig) Finding {
	password, err := os.ReadFile(backup.PasswordFile)
	switch {
	case err != nil:
		return problem("password_file: %v; write the repository's password into it", err)
	case len(password) == 0:
		return problem("password_file %s: is empty; write the repository's password into it", backup.PasswordFile)
	}
	return ok("%s", backup.Repository)
}

func webhookSecret(name string, hook node.WebhookConfig) Finding {
	if _, err := hook.Secret(); err != nil {
		return problem("webhook.%s: %s", name, said(err))
	}
	return ok("%s", hook.SecretFile)
}

// address is a key of the configuration with what it says to listen on.
type address struct{ key, network, address string }

func ports(config node.Config) (checks []Check) {
	all := []address{{"listen", "tcp", config.Listen}, {"gossip", "tcp", config.Gossip}, {"gossip over UDP", "udp", config.Gossip}, {"http", "tcp", config.HTTP}}
	if config.NBD != nil {
		all = append(all, address{"nbd.listen", "tcp", config.NBD.Listen})
	}
	for _, one := range node.ProtocolPorts(config) {
		all = append(all, address{one.Key, "tcp", one.Address})
	}
	for i, one := range all {
		checks = append(checks, Check{"port " + one.key, func(ctx context.Context) Finding {
			for _, other := range all[:i] {
				if one.meets(other) {
					return problem("%s %q: is also the port of %s; choose another one", one.key, one.address, other.key)
				}
			}
			return port(ctx, one, config.DataDir)
		}})
	}
	return checks
}

// meets reports whether two addresses cannot be had together.
func (a address) meets(b address) bool {
	x, errX := net.ResolveTCPAddr("tcp", a.address)
	y, errY := net.ResolveTCPAddr("tcp", b.address)
	if errX != nil || errY != nil { // binding the address reports the error
		return false
	}
	all := func(ip net.IP) bool { return ip == nil || ip.IsUnspecified() }
	return a.network == b.network && x.Port == y.Port && x.Port != 0 && (x.IP.Equal(y.IP) || all(x.IP) || all(y.IP))
}

// port takes an address for a moment, unless the server of this data directory has it.
func port(ctx context.Context, a address, dataDir string) Finding {
	closer, err := bind(ctx, a)
	switch {
	case errors.Is(err, unix.EADDRINUSE) && serving(a, dataDir):
		return ok("%s, in use by this server", a.address)
	case errors.Is(err, unix.EADDRINUSE):
		_, number, _ := net.SplitHostPort(a.address)
		return problem("%s %q: another program listens there; to see which one: ss -lnp 'sport = :%s'", a.key, a.address, number)
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return problem("%s %q: is not an address of this machine; to see its addresses: ip -brief address", a.key, a.address)
	case err != nil:
		return problem("%s %q: %v", a.key, a.address, err)
	}
	if err := closer.Close(); err != nil {
		return problem("%s %q: %v", a.key, a.address, err)
	}
	return ok("%s is free", a.address)
}
