package doctor

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// optionalChecks returns the checks that apply only to some configurations.
func optionalChecks(config node.Config) (checks []Check) {
	if config.Advertise != "" {
		checks = append(checks, Check{"advertise", func(ctx context.Context) Finding { return checkAdvertiseHost(ctx, config.Advertise) }})
	}
	if len(config.Pools) > 1 {
		checks = append(checks, Check{"pool directories", func(context.Context) Finding { return checkDistinctPoolPaths(config.Pools) }})
	}
	if config.Log.Audit != "" {
		checks = append(checks, Check{"audit log", func(context.Context) Finding { return checkAuditLog(config.Log.Audit) }})
	}
	if config.SMB != nil {
		checks = append(checks, Check{"SMB server", checkSMBServer})
	}
	if config.SMB != nil && config.SMB.Domain != nil {
		checks = append(checks, Check{"SMB domain", func(context.Context) Finding { return checkSMBDomain(config.SMB.Domain) }})
	}
	if config.ShareServers != nil {
		checks = append(checks, shareServerChecks(config)...)
	}
	if config.ISCSI != nil && config.ISCSI.Server == node.ISCSILIO {
		checks = append(checks, Check{"iSCSI target", func(context.Context) Finding { return checkKernelTarget() }})
	}
	return checks
}

// checkAdvertiseHost checks that the advertised host name resolves. The gossip layer needs to
// resolve it when the server starts.
func checkAdvertiseHost(ctx context.Context, host string) Finding {
	addresses, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return problemFinding("advertise %q: %v; want an IP address or a name that resolves, without a port", host, err)
	}
	return okFinding("%s", addresses[0])
}

func checkDistinctPoolPaths(pools []node.PoolConfig) Finding {
	owners := map[string]string{}
	for _, pool := range pools {
		if pool.Driver != node.DriverDir && pool.Driver != node.DriverBtrfs {
			continue
		}
		path, err := filepath.EvalSymlinks(pool.Path)
		// Fall back to the unresolved path. checkPool reports the error, unless the server will
		// create the directory.
		if err != nil {
			path = filepath.Clean(pool.Path)
		}
		if owner, taken := owners[path]; taken {
			return problemFinding("pool %q: path %s is also the directory of pool %q; give each pool its own", pool.Name, pool.Path, owner)
		}
		owners[path] = pool.Name
	}
	return okFinding("each pool has its own")
}

func checkAuditLog(path string) Finding {
	err := unix.Access(path, unix.W_OK)
	if errors.Is(err, fs.ErrNotExist) {
		err = unix.Access(filepath.Dir(path), unix.W_OK)
	}
	if err != nil {
		return problemFinding("log.audit %s: cannot be written: %v; create its directory, or correct the path", path, err)
	}
	return okFinding("%s", path)
}

func checkSMBServer(ctx context.Context) Finding {
	if os.Geteuid() != 0 {
		return problemFinding("smb: needs root; run the server and this command as root")
	}
	config := samba.DefaultConfig()
	if _, err := tool.Find(config.Binary); err != nil { // checkToolVersion reports the missing binary.
		return adviceFinding("not checked: %s", errorTextWithoutSentinel(err))
	}
	if err := config.CheckInstalled(ctx); err != nil {
		return problemFinding("smb: %s", errorTextWithoutSentinel(err))
	}
	return okFinding("its modules are installed")
}

// checkSMBDomain does not contact the domain. The server does, and reports failures as a condition.
func checkSMBDomain(domain *node.SMBDomainConfig) Finding {
	for _, program := range []string{"winbindd", "wbinfo"} {
		if found := checkProgramInstalled(program, "winbind, with libnss-winbind"); found.Level != OK {
			return found
		}
	}
	host, err := os.Hostname()
	if host, _, _ = strings.Cut(host, "."); err == nil && strings.EqualFold(host, domain.Computer) {
		return adviceFinding("smb.domain.computer %q: is the machine's own name; if the machine joins the domain too, choose another", domain.Computer)
	}
	if err := unix.Access(domain.PasswordFile, unix.R_OK); err != nil {
		return adviceFinding("smb.domain.password_file %s: %v; the node needs it to join and to leave", domain.PasswordFile, err)
	}
	return okFinding("winbind is installed; cairn status reports failures of the domain")
}

// checkKernelTarget checks that the kernel's iSCSI target is available. Its module need not be
// loaded yet, because the packaged systemd unit loads it.
func checkKernelTarget() Finding {
	if _, err := os.Stat("/sys/kernel/config/target"); err == nil {
		return okFinding("loaded")
	}
	const name = "target_core_mod"
	if checkModule("/", name).Level != OK {
		return problemFinding("iscsi.server %q: this kernel has no module %s; install it, or use server = %q", node.ISCSILIO, name, node.ISCSITgt)
	}
	return adviceFinding("is not loaded; without the packaged unit, run this before the start: cairn server --load-modules --config FILE")
}
