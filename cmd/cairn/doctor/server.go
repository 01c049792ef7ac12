package doctor

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/drivers/nfs"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/tool/version"
)

// Server returns checks of everything that a server with this configuration needs on this machine.
func Server(config node.Config) []Check {
	checks := []Check{
		{"data directory", func(ctx context.Context) Finding { return checkDataDir(ctx, config) }},
		{"certificate", func(context.Context) Finding { return checkCertificate(config.HTTPS) }},
	}
	config, _ = config.WithClusterProtocols() // The server replaces a damaged copy.
	config, err := config.WithAddedPools()
	if errors.Is(err, cairn.ErrCorrupt) { // checkDataDir reports a directory that cannot be read.
		checks = append(checks, Check{"added pools", func(context.Context) Finding { return adviceFinding("%s", errorTextWithoutSentinel(err)) }})
	}
	for _, one := range node.Tools(config) {
		checks = append(checks, Check{"tool " + one.Name, func(ctx context.Context) Finding { return checkToolVersion(ctx, one) }})
	}
	for _, pool := range config.Pools {
		checks = append(checks, Check{"pool " + pool.Name, func(ctx context.Context) Finding { return checkPool(ctx, config, pool) }})
	}
	if config.ISCSI != nil && config.ISCSI.Server == node.ISCSITgt {
		checks = append(checks, Check{"tool tgtd", func(context.Context) Finding { return checkProgramInstalled("tgtd", "tgt") }})
	}
	if config.NFS != nil && config.NFS.Server == node.NFSKernel {
		checks = append(checks, Check{"NFS server", checkNFSServer})
	}
	if config.OIDC != nil {
		checks = append(checks, Check{"OpenID Connect", func(context.Context) Finding { return checkOIDCFiles(config.OIDC) }})
	}
	for name, backup := range config.Backups {
		checks = append(checks, Check{"backup " + name, func(context.Context) Finding { return checkPasswordFile(backup) }})
	}
	for name, hook := range config.Webhooks {
		checks = append(checks, Check{"webhook " + name, func(context.Context) Finding { return checkWebhookSecret(name, hook) }})
	}
	return slices.Concat(checks, optionalChecks(config), portChecks(config))
}

func checkDataDir(ctx context.Context, config node.Config) Finding {
	switch info, err := os.Stat(config.DataDir); {
	case errors.Is(err, fs.ErrNotExist):
		return adviceFinding("%s does not exist; cairn cluster init or cairn node join creates it", config.DataDir)
	case err != nil:
		return problemFinding("%v", err)
	case !info.IsDir():
		return problemFinding("data_dir %s: is not a directory; remove the file, or name another one", config.DataDir)
	}
	if err := unix.Access(config.DataDir, unix.W_OK); errors.Is(err, unix.EROFS) {
		return problemFinding("data_dir %s: %v; mount it for writing", config.DataDir, err)
	}
	config, err := config.Unlock(ctx, nil)
	if err != nil {
		return problemFinding("%s; the server's next start will wait for that command, or for cairn node unlock", errorTextWithoutSentinel(err))
	}
	id, err := config.OpenIdentity()
	switch {
	case errors.Is(err, cairn.ErrNotFound):
		return adviceFinding("%s does not belong to a cluster yet; create one with cairn cluster init, or join one with cairn node join", config.DataDir)
	case errors.Is(err, fs.ErrPermission):
		return problemFinding("data_dir %s: is readable by the server's user only; run this command as that user, such as with sudo", config.DataDir)
	case err != nil:
		return problemFinding("%v", err)
	case config.Name != "" && config.Name != id.Name:
		return problemFinding("data_dir %s: belongs to node %s, but the configuration is for %s; set name = %q", config.DataDir, id.Name, config.Name, id.Name)
	}
	if id.IsWitness {
		if err := config.CheckForWitness(); err != nil {
			return problemFinding("%s", errorTextWithoutSentinel(err))
		}
		return okFinding("witness %s of cluster %s", id.Name, id.Cluster.Name)
	}
	if end := id.Credential().Leaf.NotAfter; time.Now().After(end) {
		return adviceFinding("the certificate of node %s expired on %s; the server gets a new one when it reaches another node", id.Name, end.Format(time.DateOnly))
	}
	return okFinding("node %s of cluster %s", id.Name, id.Cluster.Name)
}

// expiryWarningPeriod is how early doctor warns about the expiry of a certificate that Cairn does
// not renew.
const expiryWarningPeriod = 30 * 24 * time.Hour

func checkCertificate(config node.HTTPSConfig) Finding {
	own, err := config.Load()
	switch {
	case err != nil:
		return problemFinding("%v", err)
	case own == nil:
		return okFinding("the cluster's own, which it renews")
	}
	end := own.Leaf.NotAfter
	switch left := time.Until(end); {
	case left < 0:
		return problemFinding("https.certificate %s: expired on %s; replace the file, then run: systemctl reload cairn", config.Certificate, end.Format(time.DateOnly))
	case left < expiryWarningPeriod:
		return adviceFinding("%s expires on %s; replace the file, then run: systemctl reload cairn", config.Certificate, end.Format(time.DateOnly))
	}
	return okFinding("%s is valid until %s", config.Certificate, end.Format(time.DateOnly))
}

func checkToolVersion(ctx context.Context, one version.Tool) Finding {
	found, err := one.Read(ctx, tool.NewMachine())
	switch {
	case errors.Is(err, cairn.ErrNotSupported) && one.Name == version.NFTables().Name: // The server starts without it.
		return adviceFinding("%s: %s does not start; install it before you use NFS or SMB shares with failover=auto", one.Name, one.Ask)
	case errors.Is(err, cairn.ErrNotSupported):
		return problemFinding("%s: %s does not start, or does not print its version; install it", one.Name, one.Ask)
	case err != nil:
		return problemFinding("%s", errorTextWithoutSentinel(err))
	case one.Note(found) != "":
		return adviceFinding("%s", one.Note(found))
	}
	return okFinding("%s", found)
}

// checkProgramInstalled checks that a program is installed. It is for programs that cannot report
// their version.
func checkProgramInstalled(name, pkg string) Finding {
	path, err := tool.Find(name)
	if err != nil {
		return problemFinding("%s; install the package %s", errorTextWithoutSentinel(err), pkg)
	}
	return okFinding("%s", path)
}

func checkNFSServer(ctx context.Context) Finding {
	if err := nfs.Running(ctx); err != nil {
		return problemFinding("%s", errorTextWithoutSentinel(err))
	}
	return okFinding("runs")
}

func checkPasswordFile(backup node.BackupConfig) Finding {
	password, err := os.ReadFile(backup.PasswordFile)
	switch {
	case err != nil:
		return problemFinding("password_file: %v; write the repository's password into it", err)
	case len(password) == 0:
		return problemFinding("password_file %s: is empty; write the repository's password into it", backup.PasswordFile)
	}
	return okFinding("%s", backup.Repository)
}

func checkWebhookSecret(name string, hook node.WebhookConfig) Finding {
	if _, err := hook.Secret(); err != nil {
		return problemFinding("webhook.%s: %s", name, errorTextWithoutSentinel(err))
	}
	return okFinding("%s", hook.SecretFile)
}

func checkOIDCFiles(config *node.OIDCConfig) Finding {
	if _, _, err := config.ReadCredentials(); err != nil {
		return problemFinding("%s", errorTextWithoutSentinel(err))
	}
	return okFinding("%s", config.Issuer)
}

// address is a listen address and the configuration key that sets it.
type address struct{ key, network, address string }

func portChecks(config node.Config) (checks []Check) {
	all := []address{{"listen", "tcp", config.Listen}, {"gossip", "tcp", config.Gossip}, {"gossip over UDP", "udp", config.Gossip}}
	if !node.IsWitness(config) {
		all = append(all, address{"http", "tcp", config.HTTP})
	}
	if config.NVMe != nil {
		all = append(all, address{"nvme.listen", "tcp", config.NVMe.Listen})
	}
	if config.NBD != nil {
		all = append(all, address{"nbd.listen", "tcp", config.NBD.Listen})
	}
	for _, one := range node.ProtocolPorts(config) {
		all = append(all, address{one.Key, "tcp", one.Address})
	}
	for i, one := range all {
		checks = append(checks, Check{"port " + one.key, func(ctx context.Context) Finding {
			for _, other := range all[:i] {
				if one.conflictsWith(other) {
					return problemFinding("%s %q: is also the port of %s; choose another one", one.key, one.address, other.key)
				}
			}
			return checkPortAvailable(ctx, one, config.DataDir)
		}})
	}
	return checks
}

// conflictsWith reports whether the two addresses cannot both be bound.
func (a address) conflictsWith(b address) bool {
	x, errX := net.ResolveTCPAddr("tcp", a.address)
	y, errY := net.ResolveTCPAddr("tcp", b.address)
	if errX != nil || errY != nil { // checkPortAvailable reports the error when it binds the address.
		return false
	}
	isWildcard := func(ip net.IP) bool { return ip == nil || ip.IsUnspecified() }
	return a.network == b.network && x.Port == y.Port && x.Port != 0 && (x.IP.Equal(y.IP) || isWildcard(x.IP) || isWildcard(y.IP))
}

// checkPortAvailable briefly binds an address to check that it is free. The check also passes if
// the Cairn server that uses dataDir has bound the address.
func checkPortAvailable(ctx context.Context, a address, dataDir string) Finding {
	closer, err := bindAddress(ctx, a)
	switch {
	case errors.Is(err, unix.EADDRINUSE) && isBoundByServer(a, dataDir):
		return okFinding("%s, in use by this server", a.address)
	case errors.Is(err, unix.EADDRINUSE):
		_, number, _ := net.SplitHostPort(a.address)
		return problemFinding("%s %q: another program listens there; to see which one: ss -lnp 'sport = :%s'", a.key, a.address, number)
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return problemFinding("%s %q: is not an address of this machine; to see its addresses: ip -brief address", a.key, a.address)
	case err != nil:
		return problemFinding("%s %q: %v", a.key, a.address, err)
	}
	if err := closer.Close(); err != nil {
		return problemFinding("%s %q: %v", a.key, a.address, err)
	}
	return okFinding("%s is free", a.address)
}
