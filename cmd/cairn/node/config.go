// Package node assembles a Cairn server from its configuration, pools, exporters, cluster member,
// actors and two listeners. Besides the command line, it is the only package that imports concrete
// drivers. It contains wiring only.
package node

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/rpc/client"
)

// Config is the server's configuration file (TOML). Unknown keys are errors. keys.go describes each
// key and is the source of the generated documentation.
type Config struct {
	DataDir   string            `toml:"data_dir"`
	Name      string            `toml:"name"`
	Listen    string            `toml:"listen"`
	Gossip    string            `toml:"gossip"`
	HTTP      string            `toml:"http"`
	Seeds     []string          `toml:"seeds"`
	Advertise string            `toml:"advertise"`
	Zone      string            `toml:"zone"`
	Labels    map[string]string `toml:"labels"`
	// UnlockCommand prints the secret that opens a locked data directory.
	UnlockCommand string    `toml:"unlock_command"`
	Log           LogConfig `toml:"log"`
	ClientsConfig
	Replication ReplicationConfig `toml:"replication"`
	Scrub       ScrubConfig       `toml:"scrub"`
	Pools       []PoolConfig      `toml:"pool"`
	OutsideConfig
	FirstConfig

	key identity.Key // set by Unlock
}

// OutsideConfig lists the external destinations of backups and events by name. It is embedded in
// Config, so its sections are at the top level of the file.
type OutsideConfig struct {
	Backups  map[string]BackupConfig  `toml:"backup"`
	Webhooks map[string]WebhookConfig `toml:"webhook"`
}

// ClientsConfig configures how clients access shares and volumes. It is embedded in Config, so its
// sections are at the top level of the file.
type ClientsConfig struct {
	HTTPS     HTTPSConfig      `toml:"https"`
	NFS       *NFSConfig       `toml:"nfs"`
	SMB       *SMBConfig       `toml:"smb"`
	NBD       *NBDConfig       `toml:"nbd"`
	ISCSI     *ISCSIConfig     `toml:"iscsi"`
	ISER      *ISERConfig      `toml:"iser"`
	FC        *FCConfig        `toml:"fc"`
	NVMe      *NVMeConfig      `toml:"nvme"`
	Gateway   GatewayConfig    `toml:"gateway"`
	Metrics   MetricsConfig    `toml:"metrics"`
	OpenStack *OpenStackConfig `toml:"openstack"`
	OIDC      *OIDCConfig      `toml:"oidc"`
	// ShareServers serve shares inside the networks of projects.
	ShareServers *ShareServersConfig `toml:"share_servers"`
}

// LogConfig configures the server log, the audit log and tracing.
type LogConfig struct {
	Level  string `toml:"level"`
	Format string `toml:"format"`
	Audit  string `toml:"audit"`
	Traces string `toml:"traces"`
}

// PoolConfig describes one pool.
type PoolConfig struct {
	Name                    string     `toml:"name"`
	Driver                  string     `toml:"driver"`
	Path                    string     `toml:"path"`
	ZFS                     *ZFSConfig `toml:"zfs"`
	LVM                     *LVMConfig `toml:"lvm"`
	ReservedPercent         int64      `toml:"reserved_percent"`
	OverSubscriptionPercent int64      `toml:"over_subscription_percent"`
	MaxSize                 string     `toml:"max_size"`
	DirectWrites            bool       `toml:"direct_writes"`
}

// ZFSConfig holds the settings specific to a ZFS pool.
type ZFSConfig struct {
	Dataset string            `toml:"dataset"`
	Prefix  string            `toml:"prefix"`
	Create  map[string]string `toml:"create"`
	Thick   bool              `toml:"thick"`
}

// LVMConfig holds the settings specific to an LVM pool.
type LVMConfig struct {
	VolumeGroup string   `toml:"volume_group"`
	ThinPool    string   `toml:"thin_pool"`
	Disks       []string `toml:"disks"`
	FileSystem  string   `toml:"filesystem"`
}

// Default listen addresses, used if the configuration sets none.
const (
	DefaultListen = "127.0.0.1:7450"
	DefaultGossip = "127.0.0.1:7451"
	DefaultHTTP   = "127.0.0.1:7452"
)

// LoadConfig reads and checks a configuration file. Every error is one line that names the file,
// the line if there is one, and the key.
func LoadConfig(path string) (Config, error) {
	config, problems := ReadConfig(path)
	if len(problems) > 0 {
		return Config{}, problems[0]
	}
	return config, nil
}

// ReadConfig is like LoadConfig, but returns all errors instead of the first.
func ReadConfig(path string) (Config, []error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return Config{}, []error{fmt.Errorf("configuration: %w", err)}
	}
	config, problems := parseAndValidate(data)
	for i, err := range problems {
		problems[i] = fmt.Errorf("%s: %w", path, err)
		if m, ok := errors.AsType[*keyError](err); ok && m.line > 0 {
			problems[i] = fmt.Errorf("%s:%d: %w", path, m.line, m.err)
		}
	}
	return config, problems
}

// ParseConfig reads and checks a configuration.
func ParseConfig(data []byte) (Config, error) {
	config, problems := parseAndValidate(data)
	if len(problems) > 0 {
		return config, problems[0]
	}
	return config, nil
}

func parseAndValidate(data []byte) (Config, []error) {
	text, err := client.DecodeText(data)
	if err != nil {
		return Config{}, []error{err}
	}
	config := Config{Listen: DefaultListen, Gossip: DefaultGossip, HTTP: DefaultHTTP}
	decoder := toml.NewDecoder(bytes.NewReader(text)).DisallowUnknownFields()
	err = decoder.Decode(&config)
	problems := convertTOMLErrors(err)
	if _, unknown := errors.AsType[*toml.StrictMissingError](err); err != nil && !unknown {
		if cause := findInvisibleCause(text); cause != nil {
			return Config{}, []error{cause}
		}
		return Config{}, problems // The decoder stopped at the error, so the configuration is incomplete.
	}
	results := config.validate()
	// Run validateForStartup only if every section is valid, because it checks combinations of
	// sections.
	if errors.Join(results...) == nil {
		results = config.validateForStartup()
	}
	for _, err := range results {
		if err != nil {
			problems = append(problems, addLineNumber(text, err))
		}
	}
	return config, problems
}

// validate checks every section. The result has each section's first error, or nil for a valid
// section.
func (c *Config) validate() []error {
	results := []error{c.checkDataDirAndName(), c.checkAddresses(), c.HTTPS.validate(), c.FirstConfig.validate()}
	results = append(results, c.checkPools()...)
	if c.NFS != nil {
		results = append(results, wrapWithConfigKey("nfs", c.NFS.validate()))
	}
	if c.SMB != nil {
		results = append(results, wrapWithConfigKey("smb", c.SMB.validate()))
	}
	if c.ShareServers != nil {
		results = append(results, wrapWithConfigKey("share_servers", c.ShareServers.validate()))
	}
	for protocol, section := range c.blockSections() {
		results = append(results, wrapWithConfigKey(string(protocol), section.validate()))
	}
	if c.OpenStack != nil {
		results = append(results, wrapWithConfigKey("openstack", c.OpenStack.validate()))
	}
	if c.OIDC != nil {
		results = append(results, c.OIDC.validate())
	}
	_, err := c.Metrics.allowedNetworks()
	results = append(results, wrapWithConfigKey("metrics.allow", err))
	_, err = c.Gateway.waitTimeout()
	results = append(results, wrapWithConfigKey("gateway.wait", err), wrapWithConfigKey("replication", c.Replication.validate()))
	_, err = c.Scrub.parseSchedule()
	results = append(results, wrapWithConfigKey("scrub.schedule", err))
	_, err = c.Scrub.parseRate()
	results = append(results, wrapWithConfigKey("scrub.rate", err))
	_, err = c.memberRepository()
	results = append(results, err)
	for _, name := range slices.Sorted(maps.Keys(c.Backups)) {
		repository := c.Backups[name]
		results = append(results, wrapWithConfigKey("backup."+name, repository.validate(name)))
	}
	for _, name := range slices.Sorted(maps.Keys(c.Webhooks)) {
		hook := c.Webhooks[name]
		results = append(results, wrapWithConfigKey("webhook."+name, hook.validate(name)))
	}
	return append(results, wrapWithConfigKey("log", c.Log.validate()))
}

func (c *Config) checkDataDirAndName() error {
	if c.DataDir == "" {
		return fmt.Errorf("data_dir: is missing; set it to a directory for this node alone: %w", cairn.ErrInvalid)
	}
	if !filepath.IsAbs(c.DataDir) {
		return wrapWithConfigKey("data_dir", fmt.Errorf("data_dir %q: must be an absolute path: %w", c.DataDir, cairn.ErrInvalid))
	}
	if c.Name != "" {
		return wrapWithConfigKey("name", cairn.CheckName("node", c.Name))
	}
	return nil
}

func (c *Config) checkPools() (results []error) {
	seen := map[string]bool{}
	for i := range c.Pools {
		section, name := fmt.Sprintf("pool[%d]", i), c.Pools[i].Name
		err := c.Pools[i].validate()
		if m, ok := errors.AsType[*keyError](err); ok {
			err = wrapWithConfigKey(section+"."+m.key, m.err)
		}
		if err == nil && seen[name] {
			err = fmt.Errorf("pool %q: is configured twice: %w", name, cairn.ErrInvalid)
		}
		results = append(results, wrapWithConfigKey(section, err))
		seen[name] = true
	}
	return results
}

func (c *Config) checkAddresses() error {
	for _, one := range []struct{ key, address string }{{"listen", c.Listen}, {"gossip", c.Gossip}, {"http", c.HTTP}} {
		if err := checkHostPort(one.key, one.address); err != nil {
			return wrapWithConfigKey(one.key, err)
		}
	}
	for _, seed := range c.Seeds {
		if err := checkHostPort("seeds", seed); err != nil {
			return wrapWithConfigKey("seeds", err)
		}
	}
	if host, _, _ := net.SplitHostPort(c.Listen); c.Advertise == "" && isWildcard(host) {
		return wrapWithConfigKey("listen", fmt.Errorf("advertise: is missing, and listen %q has no host that other nodes can reach: %w", c.Listen, cairn.ErrInvalid))
	}
	return nil
}

func checkHostPort(key, address string) error {
	if _, _, err := net.SplitHostPort(address); err != nil {
		return fmt.Errorf("%s %q: want host:port, such as 10.0.0.1:7450: %w", key, address, cairn.ErrInvalid)
	}
	return nil
}

func isWildcard(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || ip != nil && ip.IsUnspecified()
}

func (p *PoolConfig) validate() error {
	if err := cairn.CheckName("pool", p.Name); err != nil {
		return wrapWithConfigKey("name", err)
	}
	if p.OverSubscriptionPercent == 0 {
		p.OverSubscriptionPercent = 100
	}
	if err := p.checkDriverSettings(); err != nil {
		return err
	}
	switch {
	case p.ReservedPercent < 0 || p.ReservedPercent > 99:
		return wrapWithConfigKey("reserved_percent", fmt.Errorf("pool %q: reserved_percent %d: must be 0 to 99: %w", p.Name, p.ReservedPercent, cairn.ErrInvalid))
	case p.OverSubscriptionPercent < 100 || p.OverSubscriptionPercent > 10000:
		return wrapWithConfigKey("over_subscription_percent", fmt.Errorf("pool %q: over_subscription_percent %d: must be 100 to 10000: %w", p.Name, p.OverSubscriptionPercent, cairn.ErrInvalid))
	}
	if _, err := p.maxBytes(); err != nil {
		return wrapWithConfigKey("max_size", fmt.Errorf("pool %q: max_size: %w", p.Name, err))
	}
	return nil
}

func (p *PoolConfig) checkDriverSettings() error {
	onPath := p.Driver == DriverDir || p.Driver == DriverBtrfs
	switch known := slices.Sorted(maps.Keys(Drivers())); {
	case !slices.Contains(known, p.Driver):
		return wrapWithConfigKey("driver", fmt.Errorf("pool %q: driver %q is not known; supported drivers: %s: %w", p.Name, p.Driver, strings.Join(known, ", "), cairn.ErrInvalid))
	case onPath && !filepath.IsAbs(p.Path):
		return wrapWithConfigKey("path", fmt.Errorf("pool %q: path %q: must be an absolute path: %w", p.Name, p.Path, cairn.ErrInvalid))
	case p.Driver != DriverZFS && p.ZFS != nil:
		return fmt.Errorf("pool %q: has a section pool.zfs, but driver %q: %w", p.Name, p.Driver, cairn.ErrInvalid)
	case p.Driver != DriverLVM && p.LVM != nil:
		return fmt.Errorf("pool %q: has a section pool.lvm, but driver %q: %w", p.Name, p.Driver, cairn.ErrInvalid)
	case p.Driver == DriverZFS && (p.ZFS == nil || p.ZFS.Dataset == ""):
		return fmt.Errorf("pool %q: pool.zfs.dataset is missing, such as \"tank/cairn\": %w", p.Name, cairn.ErrInvalid)
	case p.DirectWrites && p.Driver != DriverDir:
		return wrapWithConfigKey("direct_writes", fmt.Errorf("pool %q: direct_writes is only for driver dir; remove it, because %s snapshots are safe from all writers: %w", p.Name, p.Driver, cairn.ErrInvalid))
	case p.Driver == DriverZFS && (p.Path != "" || p.MaxSize != ""):
		return fmt.Errorf("pool %q: path and max_size are not for driver zfs; set a quota on the dataset instead: %w", p.Name, cairn.ErrInvalid)
	case p.Driver == DriverLVM:
		return p.checkLVMSettings()
	}
	return nil
}

func (p *PoolConfig) checkLVMSettings() error {
	switch {
	case p.LVM == nil || p.LVM.VolumeGroup == "":
		return fmt.Errorf("pool %q: pool.lvm.volume_group is missing, such as \"data\": %w", p.Name, cairn.ErrInvalid)
	case p.Path != "" || p.MaxSize != "":
		return fmt.Errorf("pool %q: path and max_size are not for driver lvm; the thin pool or volume group has a size of its own: %w", p.Name, cairn.ErrInvalid)
	case p.LVM.ThinPool == "" && p.LVM.FileSystem != "":
		return fmt.Errorf("pool %q: pool.lvm.filesystem: file shares need their own pool.lvm.thin_pool: %w", p.Name, cairn.ErrInvalid)
	case p.LVM.ThinPool == "" && p.OverSubscriptionPercent > 100:
		return fmt.Errorf("pool %q: over_subscription_percent: thick volumes use their full size from the start, so no more than 100%% can be promised; for more, set pool.lvm.thin_pool: %w",
			p.Name, cairn.ErrInvalid)
	}
	if kinds := lvm.FileSystems(); p.LVM.FileSystem != "" && !slices.Contains(kinds, p.LVM.FileSystem) {
		return fmt.Errorf("pool %q: pool.lvm.filesystem %q: want one of %q for file shares; for volumes, remove the line: %w", p.Name, p.LVM.FileSystem, kinds, cairn.ErrInvalid)
	}
	for _, disk := range p.LVM.Disks {
		if !filepath.IsAbs(disk) {
			return fmt.Errorf("pool %q: pool.lvm.disks: %q: must be the path of a disk, such as \"/dev/sdb\": %w", p.Name, disk, cairn.ErrInvalid)
		}
	}
	return nil
}

// maxBytes returns the pool's size limit in bytes, or 0 if it has none.
func (p *PoolConfig) maxBytes() (int64, error) {
	if p.MaxSize == "" {
		return 0, nil
	}
	return cairn.ParseSize(p.MaxSize)
}

func (l LogConfig) validate() error {
	if _, err := l.level(); err != nil {
		return wrapWithConfigKey("log.level", err)
	}
	if l.Format != "" && l.Format != "text" && l.Format != "json" {
		return wrapWithConfigKey("log.format", fmt.Errorf("log.format %q: want text or json: %w", l.Format, cairn.ErrInvalid))
	}
	if l.Audit != "" && !filepath.IsAbs(l.Audit) {
		return wrapWithConfigKey("log.audit", fmt.Errorf("log.audit %q: must be an absolute path: %w", l.Audit, cairn.ErrInvalid))
	}
	return wrapWithConfigKey("log.traces", checkTracesURL(l.Traces))
}

// advertisedAddress replaces the host in address with the one that other machines use to reach this
// node.
func (c *Config) advertisedAddress(address string) string {
	host, port, _ := net.SplitHostPort(address)
	if c.Advertise != "" {
		host = c.Advertise
	} else if isWildcard(host) {
		host, _, _ = net.SplitHostPort(c.Listen)
	}
	return net.JoinHostPort(host, port)
}

// httpURL returns the URL of the HTTP port. The host comes from the configuration, so that it
// matches the certificate. The port number comes from the listener's bound address.
func (c *Config) httpURL(bound net.Addr) string {
	host, _, _ := net.SplitHostPort(c.advertisedAddress(c.HTTP))
	_, port, _ := net.SplitHostPort(bound.String())
	return "https://" + net.JoinHostPort(host, port)
}

// Hosts returns the host names and IP addresses for the node's certificate.
func (c *Config) Hosts() []string {
	var hosts []string
	seen := map[string]bool{}
	addresses := []string{c.Listen, c.HTTP}
	for _, section := range c.blockSections() {
		if listen := section.footprint(*c).tlsListen; listen != "" {
			addresses = append(addresses, listen)
		}
	}
	for _, address := range addresses {
		host, _, _ := net.SplitHostPort(c.advertisedAddress(address))
		if host != "" && !isWildcard(host) && !seen[host] {
			seen[host] = true
			hosts = append(hosts, host)
		}
	}
	for _, host := range append(slices.Clone(c.HTTPS.hosts()), "127.0.0.1", "::1", "localhost") {
		if !seen[host] {
			seen[host] = true
			hosts = append(hosts, host)
		}
	}
	return hosts
}
