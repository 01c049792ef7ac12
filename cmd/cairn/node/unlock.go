package node

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pelletier/go-toml/v2"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/unlock"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// startTimeout is the TimeoutStartSec of the packaged unit. It is longer than an attempt to unlock.
const startTimeout = 3 * time.Minute

// packagedPassphrase is the file that cairn-backup.service and the manual use.
const packagedPassphrase = "/etc/cairn/passphrase"

// Unlock returns a configuration with which this package can read a locked data directory. If the
// unlock command fails, it uses the recovery passphrase, unless passphrase is nil.
func (c Config) Unlock(ctx context.Context, passphrase func(cause error) (string, error)) (Config, error) {
	lock, _ := identity.ReadLock(c.DataDir) // The caller reads the directory next, and explains any error.
	if lock == nil || lock.Accepts(c.key) {
		return c, nil
	}
	var err error
	if c.key, err = unlock.Command(c.UnlockCommand).Open(ctx, lock); err == nil {
		return c, nil
	}
	if err = fmt.Errorf("data directory %s: is locked: %w", c.DataDir, err); passphrase == nil || ctx.Err() != nil {
		return c, err
	}
	text, err := passphrase(err)
	if err == nil {
		c.key, err = lock.OpenWithPassphrase(text)
	}
	return c, err
}

// OpenIdentity reads the node's identity with its keys. A locked directory needs Unlock first.
func (c Config) OpenIdentity() (*cluster.Identity, error) {
	return cluster.OpenIdentity(c.DataDir, c.key)
}

// UnlockSecret returns the secret that locks a new data directory, or nil if there is no command.
func (c Config) UnlockSecret(ctx context.Context) ([]byte, error) {
	if c.UnlockCommand == "" {
		return nil, nil
	}
	return unlock.Command(c.UnlockCommand).RunTwice(ctx)
}

// UnlockServer lets the server that waits for its key start with the recovery passphrase.
func UnlockServer(config Config, passphrase func() (string, error)) error {
	id, err := cluster.DescribeIdentity(config.DataDir)
	if err != nil {
		return err
	}
	lock, err := identity.ReadLock(config.DataDir)
	if err != nil {
		return err
	}
	if lock == nil {
		return fmt.Errorf("node %s: is not locked, so its server needs no passphrase: %w", id.Name, cairn.ErrPrecondition)
	}
	return unlock.Hand(config.DataDir, func() (identity.Key, error) {
		text, err := passphrase()
		if err != nil {
			return nil, err
		}
		return lock.OpenWithPassphrase(text)
	})
}

// newCommandReader returns a function that reads the unlock command as the next start would. While
// the file is invalid, it returns the command with which the server has started.
func newCommandReader(started Config, read func() (Config, error)) func() unlock.Command {
	return func() unlock.Command {
		if config, err := read(); err == nil {
			return unlock.Command(config.UnlockCommand)
		}
		return unlock.Command(started.UnlockCommand)
	}
}

// waitForKey keeps the supervisor from giving up, because the key's source may be down for days.
func (s Supervisor) waitForKey(ctx context.Context, dataDir string, command func() unlock.Command, logger *slog.Logger) (identity.Key, error) {
	hasWaited := false
	notify := func(status string) {
		if err := s.Notify(fmt.Sprintf("STATUS=%s\nEXTEND_TIMEOUT_USEC=%d", status, startTimeout.Microseconds())); err != nil {
			logger.Warn("cannot notify the supervisor that the server waits", "error", err)
		}
	}
	waiter := unlock.Waiter{DataDir: dataDir, Command: command, Logger: logger, Waiting: func(cause error) {
		hasWaited = true
		notify("Locked; waiting for the command to work, or for the recovery passphrase: " + unlock.Describe(cause))
	}}
	key, err := waiter.Wait(ctx)
	if hasWaited {
		notify("")
	}
	return key, err
}

// WithUnlockCommand adds the key to the text of a configuration that has no sections.
func WithUnlockCommand(text []byte, command string) ([]byte, error) {
	line, err := toml.Marshal(map[string]string{"unlock_command": command})
	return append(text, line...), err
}

// openLockService needs n.member.
func (n *Node) openLockService() {
	n.lock = &unlock.Service{
		DataDir: n.config.DataDir, Cluster: n.member, Record: n.loops.RecordResult, Unprotected: n.listUnprotected,
		Command: func() unlock.Command { return unlock.Command(n.live.Load().UnlockCommand) },
	}
}

func (n *Node) checkUnlock(ctx context.Context, node cairn.NodeID, request *peerv1.CheckUnlockRequest) (*peerv1.CheckUnlockResponse, error) {
	if node == n.member.Identity().Node {
		return n.lock.CheckUnlock(ctx, request)
	}
	conn, err := n.member.Conn(ctx, node)
	if err != nil {
		return nil, err
	}
	return peerv1.NewLockServiceClient(conn).CheckUnlock(ctx, request)
}

// DefaultAdminConfigPath returns where cluster init writes the first administrator's configuration.
func DefaultAdminConfigPath(dataDir string) string {
	return filepath.Join(filepath.Dir(filepath.Clean(dataDir)), "cairn-admin.toml")
}

// RestoredAdminConfigPath returns where a restore writes its administrator's configuration.
func RestoredAdminConfigPath(dataDir string) string {
	return filepath.Join(filepath.Dir(dataDir), "cairn-restored.toml")
}

// listUnprotected describes the secrets on this machine's disks that a lock does not cover.
func (n *Node) listUnprotected() (found []string) {
	add := func(what string, paths ...string) {
		for _, path := range paths {
			if isOnDisk(path) {
				found = append(found, fmt.Sprintf("%s (%s)", path, what))
			}
		}
	}
	config := n.live.Load()
	add("an administrator's key", DefaultAdminConfigPath(config.DataDir), RestoredAdminConfigPath(config.DataDir))
	add("the passphrase of the cluster's backups", packagedPassphrase)
	undone, _ := filepath.Glob(filepath.Join(config.DataDir, undonePrefix+"*")) // An error means a bad pattern.
	add("the keys of an undone cluster", undone...)
	if home, err := os.UserHomeDir(); err == nil {
		add("a user's key", filepath.Join(home, ".config/cairn/config.toml"))
		if n.usesSFTP() {
			for _, kind := range []string{"ed25519", "ecdsa", "rsa"} {
				add("an SSH key, for backups", filepath.Join(home, ".ssh/id_"+kind))
			}
		}
	}
	for key, path := range config.secretFiles() {
		add(key, path)
	}
	slices.Sort(found)
	// Without the list of swap areas, the manual's warning has to do.
	if swaps, err := os.ReadFile("/proc/swaps"); err == nil {
		for _, line := range strings.Split(string(swaps), "\n")[1:] {
			if path, _, _ := strings.Cut(line, " "); path != "" && !strings.HasPrefix(path, "/dev/zram") {
				found = append(found, path+" (swap, which can receive keys unless it is encrypted)")
			}
		}
	}
	return found
}

// secretFiles returns the files with secrets that the configuration names, by key.
func (c *Config) secretFiles() map[string]string {
	files := map[string]string{"https.key": c.HTTPS.Key}
	for name, repository := range c.Backups {
		files["backup."+name+".password_file"] = repository.PasswordFile
	}
	for name, hook := range c.Webhooks {
		files["webhook."+name+".secret_file"] = hook.SecretFile
	}
	if c.OIDC != nil {
		files["oidc.client_secret_file"] = c.OIDC.ClientSecretFile
	}
	if c.OpenStack != nil && c.OpenStack.Keystone != nil {
		files["openstack.keystone.password_file"] = c.OpenStack.Keystone.PasswordFile
	}
	if c.SMB != nil && c.SMB.Domain != nil {
		files["smb.domain.password_file"] = c.SMB.Domain.PasswordFile
	}
	return files
}

func (n *Node) usesSFTP() bool {
	var locations []string
	for _, repository := range n.live.Load().Backups {
		locations = append(locations, repository.Repository)
	}
	for setting := range n.member.View().Settings() {
		for _, value := range setting.Values {
			locations = append(locations, value)
		}
	}
	return slices.ContainsFunc(locations, func(location string) bool { return strings.HasPrefix(location, "sftp:") })
}

// isOnDisk reports whether a file exists outside memory. A file that the server cannot examine is
// not one that it uses.
func isOnDisk(path string) bool {
	var stat unix.Statfs_t
	if unix.Statfs(path, &stat) != nil {
		return false
	}
	kind := uint32(stat.Type)
	return kind != unix.TMPFS_MAGIC && kind != unix.RAMFS_MAGIC
}
