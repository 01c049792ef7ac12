package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cmd/cairn/doctor"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/newpool"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
)

// machine holds the defaults for the node on this machine. It is empty where the App does not own
// the machine.
type machine struct {
	configPath, dataDir, poolPath string
	// findAddresses returns the addresses that the node could use to reach its peers.
	findAddresses func(ctx context.Context, peers []string) ([]netip.Addr, error)
	// check returns the findings about a configuration.
	check func(context.Context, node.Config) []doctor.Finding
}

// thisMachine avoids /srv/cairn for the pool, because the kernel's NFS server mounts shares there.
func thisMachine() machine {
	return machine{
		configPath: packagedConfig, dataDir: "/var/lib/cairn", poolPath: "/srv/cairn-pool", findAddresses: findAddresses,
		check: func(ctx context.Context, config node.Config) []doctor.Finding {
			return doctor.Run(ctx, doctor.Server(config))
		},
	}
}

const setupLong = `If /etc/cairn/cairn.toml is missing or is the package's unedited example, the command writes it: with the host name, the
machine's address, a pool in /srv/cairn-pool, and NBD for volumes. Any other file is used as it is. You can repeat an interrupted
command.`

// setupOptions holds the flags that cluster init and node join share.
type setupOptions struct {
	config, nodeName, address, poolPath string
	unlockCommand                       string
	start, isWitness                    bool
}

func (o *setupOptions) addFlags(cmd *cobra.Command) {
	o.addMachineFlags(cmd)
	cmd.Flags().StringVar(&o.nodeName, "node-name", "", "`NAME` of this node (default: the host name)")
}

func (o *setupOptions) addMachineFlags(cmd *cobra.Command) {
	cmd.ValidArgsFunction = cobra.NoFileCompletions
	cmd.Flags().StringVar(&o.config, "config", "", "the server's configuration `FILE` (default: "+packagedConfig+")")
	cmd.Flags().StringVar(&o.address, "address", "", "`IP` address at which other nodes and clients reach this node")
	cmd.Flags().StringVar(&o.poolPath, "pool-path", "", "`DIR` for the data of shares and volumes (default: /srv/cairn-pool)")
	cmd.Flags().BoolVar(&o.start, "start", false, "enable and start the packaged service, and wait until it serves")
}

func (o *setupOptions) addUnlockFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.unlockCommand, "unlock-command", "", "shell `COMMAND` that prints this node's secret; a locked cluster needs it")
}

// explainMissingUnlockCommand names the flag if the command writes the configuration itself.
func (s *setup) explainMissingUnlockCommand(err error) error {
	if s.text != nil && errors.Is(err, identity.ErrNoUnlockCommand) {
		return preconditionf("the cluster is locked; repeat the command with --unlock-command, which prints this machine's secret")
	}
	return err
}

// setup is the configuration with which a machine becomes a member.
type setup struct {
	path   string
	config node.Config
	name   string // the node's name, unless its token has one
	text   []byte // the file to write; nil if the operator's file is used
	start  bool

	isWitness bool
}

// planSetup loads the operator's configuration, or chooses one. It changes nothing. tokenName and
// peers come from the join token, and are empty for the first node.
func (a *App) planSetup(ctx context.Context, o setupOptions, tokenName string, peers []string) (*setup, error) {
	s := &setup{path: cmp.Or(o.config, a.machine.configPath), start: o.start, isWitness: o.isWitness}
	if o.isWitness && o.poolPath != "" {
		return nil, usagef("--pool-path: a witness has no pool; omit the flag")
	}
	if s.path == "" {
		return nil, usagef("--config is missing; give the server's configuration file")
	}
	if o.start && !a.hasServiceFor(s.path) {
		return nil, usagef("--start: needs systemd, the package's unit and %s; omit it, and then run: %s", packagedConfig, a.startCommand(s.path, o.isWitness))
	}
	if o.nodeName != "" && tokenName != "" && o.nodeName != tokenName {
		return nil, usagef("--node-name %s: the token is for node %s; omit the flag", o.nodeName, tokenName)
	}
	isNew, err := a.mayWriteConfig(s.path)
	if err != nil {
		return nil, err
	}
	if !isNew {
		if s.config, err = loadServerConfig(s.path); err == nil {
			err = o.checkAgreesWith(s.config, s.path)
		}
		if err != nil {
			return nil, err
		}
	}
	if s.name = cmp.Or(s.config.Name, tokenName, o.nodeName); s.name == "" {
		if s.name, err = a.defaultNodeName(); err != nil {
			return nil, err
		}
	}
	if isNew {
		err = a.chooseConfig(ctx, s, o, peers)
	}
	return s, err
}

// mayWriteConfig reports whether path is the default configuration, and no operator has edited it.
func (a *App) mayWriteConfig(path string) (bool, error) {
	if path != a.machine.configPath {
		return false, nil
	}
	data, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false, fmt.Errorf("configuration: %w", err)
	}
	return err != nil || node.IsExample(data), nil
}

// checkAgreesWith rejects flags that contradict an existing file. Flags that agree with it are
// allowed, because a repeated command finds the file that it has written.
func (o setupOptions) checkAgreesWith(config node.Config, path string) error {
	host, _, _ := net.SplitHostPort(config.Listen) // Validated when the configuration was read.
	hasPath := func(p node.PoolConfig) bool { return filepath.Clean(p.Path) == filepath.Clean(o.poolPath) }
	var flag string
	switch {
	case o.nodeName != "" && config.Name != "" && o.nodeName != config.Name:
		flag = "--node-name"
	case o.address != "" && o.address != cmp.Or(config.Advertise, host):
		flag = "--address"
	case o.poolPath != "" && !slices.ContainsFunc(append([]node.PoolConfig{{Path: config.FirstPool}}, config.Pools...), hasPath):
		flag = "--pool-path"
	case o.unlockCommand != "" && o.unlockCommand != config.UnlockCommand:
		flag = "--unlock-command"
	default:
		return nil
	}
	return usagef("%s: differs from %s, which this command does not overwrite; omit the flag, or edit the file", flag, path)
}

// defaultNodeName returns the host name without its domain.
func (a *App) defaultNodeName() (string, error) {
	host, err := a.Hostname()
	if err != nil {
		return "", fmt.Errorf("host name: %w; pass --node-name", err)
	}
	name, _, _ := strings.Cut(host, ".")
	if name == "localhost" || cairn.CheckName("node", name) != nil {
		return "", usagef("host name %q: cannot name a node; pass --node-name", host)
	}
	return name, nil
}

// chooseConfig completes s with a new configuration that this machine can serve.
func (a *App) chooseConfig(ctx context.Context, s *setup, o setupOptions, peers []string) error {
	address, err := netip.ParseAddr(o.address)
	if o.address == "" {
		var candidates []netip.Addr
		if candidates, err = a.machine.findAddresses(ctx, peers); err == nil {
			address, err = a.chooseAddress(ctx, candidates)
		}
		if err != nil {
			return err
		}
	} else if err != nil || address.IsUnspecified() {
		return usagef("--address %q: want an IP address of this machine without a port, such as 10.0.0.1", o.address)
	}
	if s.text, err = a.newConfigText(s.name, address, o); err == nil && o.unlockCommand != "" {
		s.text, err = node.WithUnlockCommand(s.text, o.unlockCommand)
	}
	if err != nil {
		return err
	}
	if err := cairn.CheckName("node", s.name); err != nil {
		return err
	}
	if s.config, err = node.ParseConfig(s.text); err != nil {
		return err
	}
	for _, finding := range a.machine.check(ctx, s.config) {
		if finding.Level == doctor.Problem {
			return &messageError{finding.Text, cairn.ErrPrecondition}
		}
	}
	return nil
}

func (a *App) newConfigText(name string, address netip.Addr, o setupOptions) ([]byte, error) {
	if o.isWitness {
		return node.WitnessConfiguration(name, address, a.machine.dataDir), nil
	}
	poolPath := cmp.Or(o.poolPath, a.machine.poolPath)
	if !filepath.IsAbs(poolPath) {
		return nil, usagef("--pool-path %q: must be an absolute path", poolPath)
	}
	if err := newpool.CheckFirst(poolPath, a.machine.dataDir); err != nil {
		return nil, fmt.Errorf("--pool-path %w", err)
	}
	return node.FirstConfiguration(name, address, a.machine.dataDir, poolPath), nil
}

// becomeMember calls enrol, which commits the node's identity, and then writes the configuration if
// it is new. The file comes last, so that a rejected attempt leaves none that would bind the next
// attempt to its choices. After a crash between the two steps, enrol succeeds again.
func (a *App) becomeMember(s *setup, enrol func() error) (err error) {
	if s.text == nil {
		return enrol()
	}
	if err := os.MkdirAll(filepath.Dir(s.path), 0o755); err != nil {
		return fmt.Errorf("configuration: %w; run this command as root", err)
	}
	file, err := openSecretFile(s.path, true)
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("%w; run this command as root", err)
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.close()) }()
	if err := file.temp.Chmod(0o644); err != nil { // The file contains no secret.
		return fmt.Errorf("file %s: %w", s.path, err)
	}
	if err := enrol(); err != nil {
		return err
	}
	if err := node.CheckFormerPools(s.config); err != nil {
		return err
	}
	if isNew, err := a.mayWriteConfig(s.path); err != nil || !isNew {
		return cmp.Or(err, preconditionf("configuration %s: was edited while this command ran; repeat the command to use it", s.path))
	}
	if err := file.commit(s.text); err != nil {
		return err
	}
	if s.isWitness {
		a.notef("wrote %s: witness %s at %s", s.path, s.name, s.config.Listen)
		return nil
	}
	a.notef("wrote %s: node %s at %s, with pool data in %s", s.path, s.name, s.config.Listen, s.config.FirstPool)
	return nil
}
