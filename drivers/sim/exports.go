package sim

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Exports simulates exportfs and the export table of a kernel NFS server, without the exports
// files. It supports -s, -f, -u, and -i with -o. The order of the -s output differs from the real
// tool's. It is safe for concurrent use.
type Exports struct {
	mu    sync.Mutex
	table []export
}

var _ tool.Runner = (*Exports)(nil)

// export is one entry of the export table.
type export struct {
	path, client string
	options      string
}

// NewExports returns a simulated NFS server with an empty export table.
func NewExports() *Exports { return &Exports{} }

// Run implements tool.Runner.
func (x *Exports) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	if err := ctx.Err(); err != nil {
		return tool.Result{}, newCancellationError(c, "not started", err, cairn.ErrUnavailable)
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	run := &call{cmd: c}
	var err error
	switch {
	case slices.Equal(c.Args, []string{"-s"}):
		for _, e := range x.table {
			fmt.Fprintf(&run.stdout, "%s  %s(%s)\n", e.path, e.client, e.options)
		}
	case slices.Equal(c.Args, []string{"-f"}): // The simulator has no cache to flush.
	case len(c.Args) > 1 && c.Args[0] == "-u":
		err = x.removeExports(run, c.Args[1:])
	case len(c.Args) > 3 && c.Args[0] == "-i" && c.Args[1] == "-o":
		err = x.addExports(run, c.Args[2], c.Args[3:])
	default:
		err = notSimulatedError("%s", c)
	}
	if err != nil {
		return tool.Result{}, err
	}
	return run.toResult(nil)
}

func (x *Exports) addExports(c *call, options string, grants []string) error {
	formatted, err := formatOptions(c, options)
	if err != nil || c.code != 0 {
		return err
	}
	for _, grant := range grants {
		client, path, ok := strings.Cut(grant, ":/")
		if !ok {
			client, _, _ = strings.Cut(grant, ":")
			c.warn("exportfs: Invalid export syntax: %s", client)
			continue
		}
		path = "/" + path
		if strings.HasSuffix(client, ".invalid") { // Names under .invalid never resolve.
			fmt.Fprintf(&c.stderr, "exportfs: Failed to resolve %s\n", client)
			continue
		}
		if client, err = normalizeClient(client); err != nil {
			return err
		}
		if _, err := os.Stat(path); err != nil {
			c.warn("exportfs: Failed to stat %s: No such file or directory", path)
		}
		x.table = slices.DeleteFunc(x.table, func(e export) bool { return e.path == path && e.client == client })
		x.table = append(x.table, export{path, client, formatted})
	}
	return nil
}

func (x *Exports) removeExports(c *call, grants []string) error {
	for _, grant := range grants {
		client, path, ok := strings.Cut(grant, ":/")
		if !ok {
			return notSimulatedError("exportfs -u %s", grant)
		}
		client, err := normalizeClient(client)
		if err != nil {
			return err
		}
		at := slices.IndexFunc(x.table, func(e export) bool { return e.path == "/"+path && e.client == client })
		if at < 0 {
			c.warn("exportfs: Could not find '%s' to unexport.", grant)
			continue
		}
		x.table = slices.Delete(x.table, at, at+1)
	}
	return nil
}

// normalizeClient returns a client as "exportfs -s" lists it, without brackets around an IPv6
// address.
func normalizeClient(client string) (string, error) {
	host, bits, network := strings.Cut(client, "/")
	host = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
	_, err := netip.ParseAddr(host)
	if network {
		_, err = netip.ParsePrefix(host + "/" + bits)
		host += "/" + bits
	}
	if err != nil {
		return "", notSimulatedError("the client %q", client)
	}
	return host, nil
}

// unsupportedOptions are the options of exports(5) that are not simulated.
var unsupportedOptions = []string{
	"secure", "insecure", "wdelay", "no_wdelay", "hide", "nohide", "crossmnt", "nocrossmnt", "subtree_check", "mp", "refer", "replicas",
	"secure_locks", "insecure_locks", "auth_nlm", "no_auth_nlm", "pnfs", "no_pnfs", "security_label", "nordirplus", "acl", "no_acl",
}

// defaultAnonID is the default anonuid and anongid, which -s does not list.
const defaultAnonID = 65534

// formatOptions returns the options as -s lists them: in canonical order, with defaults added.
func formatOptions(c *call, options string) (string, error) {
	chosen := map[string]string{"sync": "sync", "rw": "ro", "squash": "root_squash", "all": "no_all_squash"}
	var fsid, mountpoint string
	anonymous := map[string]string{}
	for option := range strings.SplitSeq(options, ",") {
		name, _, _ := strings.Cut(option, "=")
		switch name {
		case "sync", "async":
			chosen["sync"] = option
		case "rw", "ro":
			chosen["rw"] = option
		case "root_squash", "no_root_squash":
			chosen["squash"] = option
		case "all_squash", "no_all_squash":
			chosen["all"] = option
		case "fsid":
			fsid = "," + option
		case "mountpoint":
			mountpoint = "," + option
		case "anonuid", "anongid":
			_, id, _ := strings.Cut(option, "=")
			n, err := strconv.ParseUint(id, 10, 32)
			if err != nil {
				return "", notSimulatedError("the export option %s", option)
			}
			if n != defaultAnonID {
				anonymous[name] = fmt.Sprintf(",%s=%d", name, int32(n)) // exportfs prints the ID as a signed number.
			}
		case "no_subtree_check", "sec":
			if name == "sec" && option != "sec=sys" {
				return "", notSimulatedError("the export option %s", option)
			}
		default:
			if slices.Contains(unsupportedOptions, name) {
				return "", notSimulatedError("the export option %s", option)
			}
			c.warn("exportfs: command line:0: unknown keyword \"%s\"\n", option)
			return "", nil
		}
	}
	return fmt.Sprintf("%s,wdelay,hide,no_subtree_check%s%s%s%s,sec=sys,%s,secure,%s,%s",
		chosen["sync"], fsid, mountpoint, anonymous["anonuid"], anonymous["anongid"], chosen["rw"], chosen["squash"], chosen["all"]), nil
}
