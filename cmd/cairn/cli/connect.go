package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// runner holds the state of one command invocation: its flags and the API clients.
type runner struct {
	*App
	api
	flags *flags
	// currentProject is the project of cairn project use, if it applies to this command.
	currentProject string
}

// api embeds the clients of all API services.
type api struct {
	pb.ShareServiceClient
	pb.VolumeServiceClient
	pb.ReplicaServiceClient
	pb.SnapshotServiceClient
	pb.GroupServiceClient
	pb.BackupServiceClient
	pb.AccessServiceClient
	pb.TypeServiceClient
	pb.QuotaServiceClient
	pb.TaskServiceClient
	pb.UserServiceClient
	pb.TokenServiceClient
	pb.RoleServiceClient
	pb.EventServiceClient
	pb.ClusterServiceClient
	pb.NodeServiceClient
	pb.PoolServiceClient
	client *client.Client
	// config is the client's configuration. Its project applies to every request that specifies
	// none.
	config client.Config
}

// connect loads the client configuration and creates the client. It sends no request.
func (a *App) connect(f *flags) (*runner, error) {
	cfg, err := a.loadClientConfig(f)
	if err != nil {
		return nil, err
	}
	return a.connectWith(cfg, f)
}

func (a *App) connectWith(cfg client.Config, f *flags) (*runner, error) {
	c, err := a.Dial(cfg)
	if err != nil {
		return nil, err
	}
	return &runner{App: a, flags: f, api: api{
		c.Shares(), c.Volumes(), c.Replicas(), c.Snapshots(), c.Groups(), c.Backups(), c.Access(), c.Types(), c.Quotas(), c.Tasks(), c.Users(), c.Tokens(), c.Roles(), c.Events(), c.Cluster(), c.Nodes(), c.Pools(),
		c, cfg,
	}}, nil
}

func (r *runner) close() error { return r.client.Close() }

// loadClientConfig loads the client configuration from --config, $CAIRN_CONFIG or the home
// directory, in that order, and else uses this machine's node. $CAIRN_ADDR and --project override
// the file's values.
func (a *App) loadClientConfig(f *flags) (client.Config, error) {
	path, err := a.clientConfigPath(f)
	if err != nil || isMissing(path) {
		if local, ok, err := a.findLocalRootConfig(f); ok || err != nil {
			local.Project = f.project
			return local, err
		}
	}
	if err != nil {
		return client.Config{}, err
	}
	cfg, err := client.LoadConfig(path)
	if errors.Is(err, fs.ErrNotExist) {
		return cfg, usagef("client configuration %s: does not exist; set CAIRN_CONFIG or pass --config with a file from cairn cluster init or cairn user create", path)
	}
	if err != nil {
		return cfg, err
	}
	if list := a.Getenv("CAIRN_ADDR"); list != "" {
		if cfg.Addresses, err = splitAddresses(list); err != nil {
			return cfg, err
		}
		cfg.FixedAddresses = true
	}
	cfg.CacheDir = a.cacheDir(path)
	if f.project != "" {
		cfg.Project = f.project
	}
	return cfg, nil
}

// cacheDir returns the directory for the nodes that the client learns. System services often have
// no home directory, and then use that of the configuration file.
func (a *App) cacheDir(configPath string) string {
	if dir := a.Getenv("XDG_CACHE_HOME"); filepath.IsAbs(dir) {
		return filepath.Join(dir, "cairn")
	}
	if home := a.Getenv("HOME"); filepath.IsAbs(home) {
		return filepath.Join(home, ".cache", "cairn")
	}
	return filepath.Dir(configPath)
}

func (a *App) clientConfigPath(f *flags) (string, error) {
	if f.config != "" {
		return f.config, nil
	}
	if path := a.Getenv("CAIRN_CONFIG"); path != "" {
		return path, nil
	}
	path, err := a.homeConfigPath()
	if err != nil || isMissing(path) {
		if first := a.findFirstAdminConfig(); first != "" {
			return first, nil
		}
	}
	return path, err
}

func (a *App) homeConfigPath() (string, error) {
	if home := a.Getenv("HOME"); home != "" {
		return filepath.Join(home, ".config", "cairn", "config.toml"), nil
	}
	return "", usagef("client configuration: neither CAIRN_CONFIG nor HOME is set; set CAIRN_CONFIG or pass --config")
}

func splitAddresses(list string) ([]string, error) {
	var addresses []string
	for _, address := range strings.Split(list, ",") {
		if address = strings.TrimSpace(address); address != "" {
			addresses = append(addresses, address)
		}
	}
	if len(addresses) == 0 {
		return nil, usagef("CAIRN_ADDR %q: has no address; set it to host:port, separated by commas", list)
	}
	return addresses, nil
}

// trimKindPrefix strips the kind prefix, turning "share/docs" into "docs", so that commands accept
// the output of -o name.
func trimKindPrefix(kind cairn.Kind, name string) string {
	return strings.TrimPrefix(name, string(kind)+"/")
}

// kindRef returns KIND/NAME for a name given with or without the kind prefix.
func kindRef(kind cairn.Kind, name string) string {
	return string(kind) + "/" + trimKindPrefix(kind, name)
}

// listAllPages calls fetch with each page token, starting with "", and returns all items.
func listAllPages[T any](fetch func(token string) (items []T, next string, err error)) (all []T, _ error) {
	for token := ""; ; {
		items, next, err := fetch(token)
		if err != nil {
			return nil, err
		}
		if all, token = append(all, items...), next; token == "" {
			return all, nil
		}
	}
}

// suggestCommand formats a command for the user to run next. It appends this invocation's --config
// and --project, so that the command cannot act on a resource of the same name elsewhere.
func (r *runner) suggestCommand(format string, args ...any) string {
	command := fmt.Sprintf(format, args...)
	if r.flags.config != "" {
		command += " --config " + shellQuote(r.flags.config)
	}
	if project := r.selectedProject(); project != "" {
		command += " --project " + shellQuote(project)
	}
	return command
}

// shellQuote quotes text unless a shell would read it as one literal word.
func shellQuote(text string) string {
	isLiteral := func(r rune) bool {
		return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("/._-", r)
	}
	if strings.ContainsFunc(text, func(r rune) bool { return !isLiteral(r) }) {
		return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
	}
	return text
}

// print writes the result in the format that -o selects.
func (r *runner) print(res result) error { return r.newPrinter().print(r.Stdout, r.Stderr, res) }

func (r *runner) newPrinter() printer {
	return printer{
		formatter: formatter{exact: r.flags.output.exact, now: r.Now()},
		style:     r.flags.output.style, headers: !r.flags.output.noHeaders, terminal: r.Terminal(r.Stdout),
		allProjects: r.config.Project == "*",
	}
}

// printIfDryRun prints what the command would do, but only if --dry-run is set. It reports whether
// --dry-run is set.
func (r *runner) printIfDryRun(format string, args ...any) bool {
	if r.flags.change.dryRun {
		r.notef("would %s", fmt.Sprintf(format, args...))
	}
	return r.flags.change.dryRun
}

// printNotes prints the notes of a response about a resource on stderr.
func (r *runner) printNotes(ref string, notes []string) {
	for _, note := range notes {
		r.notef("%s: %s", ref, note)
	}
}

// appendProjectName says which project an empty-list message such as "no shares" is about, because
// other projects may have some.
func (r *runner) appendProjectName(message string) string {
	switch project := r.config.Project; project {
	case "*":
		return message
	case "":
		return message + " in your default project; select another with --project or cairn project use"
	default:
		return message + " in project " + project
	}
}
