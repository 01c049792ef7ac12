// Package node puts one Cairn server together: configuration, pools, exporters, the member of the cluster, the actors and
// the two listeners. It is the only place besides the command line that knows concrete drivers; it holds no logic of its own.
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
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/rpc/client"
)

// Config is the server's configuration file (TOML). Unknown keys are errors. What each key means is in keys.go, which documentation is made of.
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
	Log       LogConfig         `toml:"log"`
	ClientsConfig
	Replication ReplicationConfig `toml:"replication"`
	Pools       []PoolConfig      `toml:"pool"`
	OutsideConfig
}

// OutsideConfig says where the node sends things outside the cluster, by names. Its sections are those of Config.
type OutsideConfig struct {
	Backups  map[string]BackupConfig  `toml:"backup"`
	Webhooks map[string]WebhookConfig `toml:"webhook"`
}

// ClientsConfig says how the clients of shares and volumes are served. Its sections are those of Config.
type ClientsConfig struct {
	HTTPS   HTTPSConfig   `toml:"https"`
	NFS     *NFSConfig    `toml:"nfs"`
	SMB     *SMBConfig    `toml:"smb"`
	NBD     *NBDConfig    `toml:"nbd"`
	ISCSI   *ISCSIConfig  `toml:"iscsi"`
	Gateway GatewayConfig `toml:"gateway"`
	Metrics MetricsConfig `toml:"metrics"`
}

// LogConfig says what is logged and how.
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
}

// ZFSConfig is what a pool on ZFS has besides.
type ZFSConfig struct {
	Dataset string            `toml:"dataset"`
	Prefix  string            `toml:"prefix"`
	Create  map[string]string `toml:"create"`
	Thick   bool              `toml:"thick"`
}

// LVMConfig is what a pool on LVM has besides.
type LVMConfig struct {
	VolumeGroup string   `toml:"volume_group"`
	ThinPool    string   `toml:"thin_pool"`
	Disks       []string `toml:"disks"`
	FileSystem  string   `toml:"filesystem"`
}

// Default ports: what a configuration that names no address listens on.
const (
	DefaultListen = "127.0.0.1:7450"
	DefaultGossip = "127.0.0.1:7451"
	DefaultHTTP   = "127.0.0.1:7452"
)

// LoadConfig reads and checks a configuration file. Every error is one line that names the file, the line if there is one, and the key.
func LoadConfig(path string) (Config, error) {
	config, mistakes := ReadConfig(path)
	if len(mistakes) > 0 {
		return Config{}, mistakes[0]
	}
	return config, nil
}

// ReadConfig is LoadConfig for who wants to know everything that is wrong.
func ReadConfig(path string) (Config, []error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return Config{}, []error{fmt.Errorf("configuration: %w", err)}
	}
	config, mistakes := parse(data)
	for i, err := range mistakes {
		mistakes[i] = fmt.Errorf("%s: %w", path, err)
		if m, ok := errors.AsType[*mistake](err); ok && m.line > 0 {
			mistakes[i] = fmt.Errorf("%s:%d: %w", path, m.line, m.err)
		}
	}
	return config, mistakes
}

// ParseConfig reads and checks a configuration.
func ParseConfig(data []byte) (Config, error) {
	config, mistakes := parse(data)
	if len(mistakes) > 0 {
		return config, mistakes[0]
	}
	return config, nil
}

func parse(data []byte) (Config, []error) {
	text, err := client.DecodeText(data)
	if err != nil {
		return Config{}, []error{err}
	}
	config := Config{Listen: DefaultListen, Gossip: DefaultGossip, HTTP: DefaultHTTP}
	decoder := toml.NewDecoder(bytes.NewReader(text)).DisallowUnknownFields()
	err = decoder.Decode(&config)
	mistakes := tomlErrors(err)
	if _, unknown := errors.AsType[*toml.StrictMissingError](err); err != nil && !unknown {
		return Config{}, mistakes // what comes after it was not read
	}
	found := config.check()
	if errors.Join(found...) == nil { // these checks combine sections, so each must be valid
		found = config.checkStart()
	}
	for _, err := range found {
		if err != nil {
			mistakes = append(mistakes, locate(text, err))
		}
	}
	return config, mistakes
}

// check looks at every part, and returns nil for those that are good. Of one part it tells the first mistake.
func (c *Config) check() []error {
	found := []error{c.checkNode(), c.checkAddresses(), c.HTTPS.check()}
	found = append(found, c.checkPools()...)
	if c.NFS != nil {
		found = append(found, at("nfs", c.NFS.check()))
	}
	if c.SMB != nil {
		found = append(found, at("smb", c.SMB.check()))
	}
	if c.NBD != nil {
		found = append(found, at("nbd", c.NBD.check()))
	}
	if c.ISCSI != nil {
		found = append(found, at("iscsi", c.ISCSI.check()))
	}
	_, err := c.Metrics.networks()
	found = append(found, at("metrics.allow", err))
	_, err = c.Gateway.wait()
	found = append(found, at("gateway.wait", err), at("replication", c.Replication.check()))
	for _, name := range slices.Sorted(maps.Keys(c.Backups)) {
		repository := c.Backups[name]
		found = append(found, at("backup."+name, repository.check(name)))
	}
	for _, name := range slices.Sorted(maps.Keys(c.Webhooks)) {
		hook := c.Webhooks[name]
		found = append(found, at("webhook."+name, hook.check(name)))
	}
	return append(found, at("log", c.Log.check()))
}

func (c *Config) checkNode() error {
	if c.DataDir == "" {
		return fmt.Errorf("data_dir: is missing; set it to a directory for this node alone: %w", cairn.ErrInvalid)
	}
	if !filepath.IsAbs(c.DataDir) {
		return at("data_dir", fmt.Errorf("data_dir %q: must be an absolute path: %w", c.DataDir, cairn.ErrInvalid))
	}
	if c.Name != "" {
		return at("name", cairn.CheckName("node", c.Name))
	}
	return nil
}

func (c *Config) checkPools() (found []error) {
	seen := map[string]bool{}
	for i := range c.Pools {
		section, name := fmt.Sprintf("pool[%d]", i), c.Pools[i].Name
		err := c.Pools[i].check()
		if m, ok := errors.AsType[*mistake](err); ok {
			err = at(section+"."+m.key, m.err)
		}
		if err == nil && seen[name] {
			err = fmt.Errorf("pool %q: is configured twice: %w", name, cairn.ErrInvalid)
		}
		found = append(found, at(section, err))
		seen[name] = true
	}
	return found
}

func (c *Config) checkAddresses() error {
	for _, one := range []struct{ key, address string }{{"listen", c.Listen}, {"gossip", c.Gossip}, {"http", c.HTTP}} {
		if err := checkAddress(one.key, one.address); err != nil {
			return at(one.key, err)
		}
	}
	for _, seed := range c.Seeds {
		if err := checkAddress("seeds", seed); err != nil {
			return at("seeds", err)
		}
	}
	if host, _, _ := net.SplitHostPort(c.Listen); c.Advertise == "" && isWildcard(host) {
		return at("listen", fmt.Errorf("advertise: is missing, and listen %q has no host that other nodes can reach: %w", c.Listen, cairn.ErrInvalid))
	}
	return nil
}

func checkAddress(key, address string) error {
	if _, _, err := net.SplitHostPort(address); err != nil {
		return fmt.Errorf("%s %q: want host:port, such as 10.0.0.1:7450: %w", key, address, cairn.ErrInvalid)
	}
	return nil
}

func isWildcard(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || ip != nil && ip.IsUnspecified()
}

func (p *PoolConfig) check() error {
	if err := cairn.CheckName("pool", p.Name); err != nil {
		return at("name", err)
	}
	if p.OverSubscriptionPercent == 0 {
		p.OverSubscriptionPercent = 100
	}
	if err := p.checkDriver(); err != nil {
		return err
	}
	switch {
	case p.ReservedPercent < 0 || p.ReservedPercent > 99:
		return at("reserved_percent", fmt.Errorf("pool %q: reserved_percent %d: must be 0 to 99: %w", p.Name, p.ReservedPercent, cairn.ErrInvalid))
	case p.OverSubscriptionPercent < 100 || p.OverSubscriptionPercent > 10000:
		return at("over_subscription_percent", fmt.Errorf("pool %q: over_subscription_percent %d: must be 100 to 10000: %w", p.Name, p.OverSubscriptionPercent, cairn.ErrInvalid))
	}
	if _, err := p.maxBytes(); err != nil {
		return at("max_size", fmt.Errorf("pool %q: max_size: %w", p.Name, err))
	}
	return nil
}

func (p *PoolConfig) checkDriver() error {
	onPath := p.Driver == DriverDir || p.Driver == DriverBtrfs
	switch known := slices.Sorted(maps.Keys(Drivers())); {
	case !slices.Contains(known, p.Driver):
		return at("driver", fmt.Errorf("pool %q: driver %q is not known; this version has: %s: %w", p.Name, p.Driver, strings.Join(known, ", "), cairn.ErrInvalid))
	case onPath && !filepath.IsAbs(p.Path):
		return at("path", fmt.Errorf("pool %q: path %q: must be an absolute path: %w", p.Name, p.Path, cairn.ErrInvalid))
	case p.Driver != DriverZFS && p.ZFS != nil:
		return fmt.Errorf("pool %q: has a section pool.zfs, but driver %q: %w", p.Name, p.Driver, cairn.ErrInvalid)
	case p.Driver != DriverLVM && p.LVM != nil:
		return fmt.Errorf("pool %q: has a section pool.lvm, but driver %q: %w", p.Name, p.Driver, cairn.ErrInvalid)
	case p.Driver == DriverZFS && (p.ZFS == nil || p.ZFS.Dataset == ""):
		return fmt.Errorf("pool %q: pool.zfs.dataset is missing, such as \"tank/cairn\": %w", p.Name, cairn.ErrInvalid)
	case p.Driver == DriverZFS && (p.Path != "" || p.MaxSize != ""):
		return fmt.Errorf("pool %q: path and max_size are not for driver zfs; set a quota on the dataset instead: %w", p.Name, cairn.ErrInvalid)
	case p.Driver == DriverLVM:
		return p.checkLVM()
	}
	return nil
}

func (p *PoolConfig) checkLVM() error {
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

// maxBytes is the cap in bytes, 0 if there is none.
func (p *PoolConfig) maxBytes() (int64, error) {
	if p.MaxSize == "" {
		return 0, nil
	}
	return cairn.ParseSize(p.MaxSize)
}

func (l LogConfig) check() error {
	if _, err := l.level(); err != nil {
		return at("log.level", err)
	}
	if l.Format != "" && l.Format != "text" && l.Format != "json" {
		return at("log.format", fmt.Errorf("log.format %q: want text or json: %w", l.Format, cairn.ErrInvalid))
	}
	if l.Audit != "" && !filepath.IsAbs(l.Audit) {
		return at("log.audit", fmt.Errorf("log.audit %q: must be an absolute path: %w", l.Audit, cairn.ErrInvalid))
	}
	return at("log.traces", checkTraces(l.Traces))
}

// advertised is address with the host that other machines reach.
func (c *Config) advertised(address string) string {
	host, port, _ := net.SplitHostPort(address)
	if c.Advertise != "" {
		host = c.Advertise
	} else if isWildcard(host) {
		host, _, _ = net.SplitHostPort(c.Listen)
	}
	return net.JoinHostPort(host, port)
}

// httpURL is the URL of the HTTP port. Its host is the configured one, which the certificate
// contains; only the port is taken from the bound address.
func (c *Config) httpURL(bound net.Addr) string {
	host, _, _ := net.SplitHostPort(c.advertised(c.HTTP))
	_, port, _ := net.SplitHostPort(bound.String())
	return "https://" + net.JoinHostPort(host, port)
}

// Hosts are the names and addresses that the node's certificate is made for.
func (c *Config) Hosts() []string {
	var hosts []string
	seen := map[string]bool{}
	addresses := []string{c.Listen, c.HTTP}
	if c.NBD != nil {
		addresses = append(addresses, c.NBD.Listen)
	}
	for _, address := range addresses {
		host, _, _ := net.SplitHostPort(c.advertised(address))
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
