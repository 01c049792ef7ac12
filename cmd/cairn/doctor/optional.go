package doctor

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// startChecks inspect what only some configurations need of the machine.
func startChecks(config node.Config) (checks []Check) {
	if config.Advertise != "" {
		checks = append(checks, Check{"advertise", func(ctx context.Context) Finding { return advertise(ctx, config.Advertise) }})
	}
	if len(config.Pools) > 1 {
		checks = append(checks, Check{"pool directories", func(context.Context) Finding { return distinctPools(config.Pools) }})
	}
	if config.Log.Audit != "" {
		checks = append(checks, Check{"audit log", func(context.Context) Finding { return auditLog(config.Log.Audit) }})
	}
	if config.SMB != nil {
		checks = append(checks, Check{"SMB server", smbServer})
	}
	if config.ISCSI != nil && config.ISCSI.Server == node.ISCSILIO {
		checks = append(checks, Check{"iSCSI target", func(context.Context) Finding { return kernelTarget() }})
	}
	return checks
}

// advertise resolves the host, as gossip does when the server starts.
func advertise(ctx context.Context, host string) Finding {
	addresses, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return problem("advertise %q: %v; want an IP address or a name that resolves, without a port", host, err)
	}
	return ok("%s", addresses[0])
}

func distinctPools(pools []node.PoolConfig) Finding {
	owners := map[string]string{}
	for _, pool := range pools {
		if pool.Driver != node.DriverDir && pool.Driver != node.DriverBtrfs {
			continue
		}
		path, err := filepath.EvalSymlinks(pool.Path)
		if err != nil { // the check of the pool reports it, unless the server will create the directory
			path = filepath.Clean(pool.Path)
		}
		if owner, taken := owners[path]; taken {
			return problem("pool %q: path %s is also the directory of pool %q; give each pool its own", pool.Name, pool.Path, owner)
		}
		owners[path] = pool.Name
	}
	return ok("each pool has its own")
}

func auditLog(path string) Finding {
	err := unix.Access(path, unix.W_OK)
	if errors.Is(err, fs.ErrNotExist) {
		err = unix.Access(filepath.Dir(path), unix.W_OK)
	}
	if err != nil {
		return problem("log.audit %s: cannot be written: %v; create its directory, or correct the path", path, err)
	}
	return ok("%s", path)
}

func smbServer(ctx context.Context) Finding {
	if os.Geteuid() != 0 {
		return problem("smb: needs root; run the server and this command as root")
	}
	config := samba.DefaultConfig()
	if _, err := tool.Find(config.Binary); err != nil { // the check of its version reports the problem
		return advice("not checked: %s", said(err))
	}
	if err := config.CheckInstalled(ctx); err != nil {
		return problem("smb: %s", said(err))
	}
	return ok("its modules are installed")
}

// kernelTarget accepts a module that is not loaded yet, because the packaged unit loads it.
func kernelTarget() Finding {
	if _, err := os.Stat("/sys/kernel/config/target"); err == nil {
		return ok("loaded")
	}
	const name = "target_core_mod"
	if module("/", name).Level != OK {
		return problem("iscsi.server %q: this kernel has no module %s; install it, or use server = %q", node.ISCSILIO, name, node.ISCSITgt)
	}
	return advice("is not loaded; without the packaged unit, run this before the start: cairn server --load-modules --config FILE")
}
