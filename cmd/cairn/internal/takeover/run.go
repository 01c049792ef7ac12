package takeover

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
)

// Hosts maps old hosts, as host@backend#pool, to pools, as node/pool. It is the value of a flag.
type Hosts map[string]string

// Set adds a HOST=NODE/POOL.
func (h *Hosts) Set(text string) error {
	host, pool, _ := strings.Cut(text, "=")
	switch {
	case host == "" || pool == "":
		return errors.New("want HOST=NODE/POOL")
	case (*h)[host] != "":
		return fmt.Errorf("host %s already has the pool %s", host, (*h)[host])
	case *h == nil:
		*h = Hosts{}
	}
	(*h)[host] = pool
	return nil
}

// String returns the hosts without their pools.
func (h *Hosts) String() string { return strings.Join(slices.Sorted(maps.Keys(*h)), ",") }

// Type names the flag's argument.
func (*Hosts) Type() string { return "HOST=NODE/POOL" }

// Options configure a run.
type Options struct {
	// Hosts selects the resources. Those on other hosts stay with the old service.
	Hosts Hosts
	// Prefixes may precede the UUID in the names of objects, besides the old drivers' defaults.
	Prefixes       []string
	DryRun         bool
	DissolveGroups bool
	// LeaveAttached allows a takeover although attached volumes stay with the old service.
	LeaveAttached bool
	// Report receives one line for each resource, and Note the remarks about the whole run.
	Report, Note func(line string)
}

type run struct {
	Cluster
	Options
	source *Source
	// projects has the projects that exist in the cluster.
	projects map[string]bool
	problems int
}

// Run takes over what read returns. It continues after a problem with one resource, and then
// returns cairn.ErrPrecondition.
func Run(ctx context.Context, c Cluster, read func(context.Context) (*Source, error), o Options) error {
	pools, err := c.readPools(ctx, o)
	if err != nil {
		return err
	}
	r := &run{Cluster: c, Options: o}
	if r.source, err = read(ctx); err != nil {
		return err
	}
	if err := r.checkHosts(pools); err != nil {
		return err
	}
	s, err := c.readState(ctx, r.source, pools)
	if err != nil {
		return err
	}
	items := plan(r.source, s, o.DissolveGroups)
	running := r.checkStopped(items)
	if running != nil && !o.DryRun {
		return running
	}
	attached := r.checkDetached()
	r.DryRun = r.DryRun || attached != nil
	if err := r.takeOver(ctx, items); err != nil {
		return err
	}
	if r.problems == 0 && attached == nil {
		return running
	}
	if running != nil {
		o.Note(running.Error())
	}
	if attached != nil {
		return attached
	}
	return problemError(fmt.Sprintf("%d of %d %ss have problems; solve them, and repeat the command", r.problems, len(items), r.source.kind()))
}

// problemError is a cairn.ErrPrecondition whose text is complete.
type problemError string

func (e problemError) Error() string { return string(e) }
func (problemError) Unwrap() error   { return cairn.ErrPrecondition }

// checkHosts rejects hosts without resources, and notes the hosts without a pool.
func (r *run) checkHosts(pools map[string]*pool) error {
	counts, kind := map[string]int{}, r.source.kind()
	for _, resource := range r.source.Resources {
		counts[resource.Host]++
	}
	hosts := slices.DeleteFunc(slices.Sorted(maps.Keys(counts)), func(host string) bool { return host == "" })
	advice := "; if the catalog already points to Cairn, pass the old API's URL as --endpoint"
	if slices.ContainsFunc(hosts, func(host string) bool { return pools[host] != nil }) {
		advice = ""
	}
	switch {
	case len(hosts) == 0:
		return problemError(fmt.Sprintf("the old service lists no %s with a host; only an administrator's credentials show hosts%s", kind, advice))
	case len(pools) == 0:
		return fmt.Errorf("--pool is missing; the hosts are %s: %w", strings.Join(hosts, ", "), cairn.ErrInvalid)
	}
	for _, host := range slices.Sorted(maps.Keys(pools)) {
		if counts[host] == 0 {
			return fmt.Errorf("host %s: has no %ss; the hosts are %s%s: %w", host, kind, strings.Join(hosts, ", "), advice, cairn.ErrInvalid)
		}
	}
	for _, host := range slices.Sorted(maps.Keys(counts)) {
		switch p := pools[host]; {
		case p == nil:
			r.Note(fmt.Sprintf("host %q has no --pool; %ss that stay there: %d", host, kind, counts[host]))
		case kind == cairn.KindVolume && !p.servesISCSI():
			r.Note(fmt.Sprintf("warning: pool %s does not serve iSCSI, so its volumes use NBD, which Nova cannot attach", p.GetName()))
		}
	}
	return nil
}

// checkStopped rejects a takeover from a running back end. It could attach, change or delete data
// between the listing and the adoption. Afterwards it cannot, because the data has another name.
func (r *run) checkStopped(items []item) error {
	backends := map[string]bool{}
	for _, i := range items {
		if backend, _, _ := strings.Cut(i.Host, "#"); i.request != nil {
			backends[backend] = true
		}
	}
	for _, backend := range slices.Sorted(maps.Keys(backends)) {
		switch isRunning, isListed := r.source.IsRunning[backend]; {
		case isRunning:
			return problemError(fmt.Sprintf("back end %s: is running; stop its service before the takeover, and wait until the old API shows it as down", backend))
		case !isListed:
			r.Note(fmt.Sprintf("warning: could not check that back end %s is stopped, because the old API lists no such service", backend))
		}
	}
	return nil
}

// checkDetached rejects a takeover while any volume is attached, also on a host that is not taken
// over. Since version 28, Nova drops a disk at a reboot if the endpoint does not know its attachment.
func (r *run) checkDetached() error {
	attached := slices.DeleteFunc(slices.Clone(r.source.Resources), func(v *Resource) bool { return !v.IsAttached })
	if len(attached) == 0 {
		return nil
	}
	danger := fmt.Sprintf("attached volumes: %d, such as %s; their instances lose them if Nova's endpoint points to Cairn", len(attached), attached[0].ID)
	if r.LeaveAttached {
		r.Note("warning: " + danger)
		return nil
	}
	return problemError(danger + ", so nothing was changed; detach them, or keep the endpoint and pass --leave-attached")
}

// takeOver adopts all shares and then all snapshots, so that it lists each pool only once more.
func (r *run) takeOver(ctx context.Context, items []item) error {
	var withSnapshots []*item
	for n := range items {
		i := &items[n]
		outcome, err := r.takeOverShare(ctx, i)
		if err == nil && outcome == "" {
			withSnapshots = append(withSnapshots, i)
		} else if err := r.report(ctx, i, outcome, err); err != nil {
			return err
		}
	}
	if len(withSnapshots) == 0 {
		return nil
	}
	pools, err := r.readPools(ctx, r.Options)
	if err != nil {
		return err
	}
	for _, i := range withSnapshots {
		if err := r.report(ctx, i, r.summary("taken over", i), r.adoptSnapshots(ctx, i, pools[i.Host])); err != nil {
			return err
		}
	}
	return nil
}

// takeOverShare does everything except adopting the snapshots. It returns the outcome for the
// report, or "" if snapshots remain.
func (r *run) takeOverShare(ctx context.Context, i *item) (outcome string, err error) {
	switch {
	case i.problem != nil:
		return "", i.problem
	case i.share.GetStatus() == "deleted":
		return "was taken over earlier, and has been deleted since", nil
	case i.share.GetStatus() == string(cairn.StatusDeleting):
		return "", errors.New("is being unmanaged or deleted in Cairn; wait until that has ended")
	case i.share != nil && i.share.GetAnnotations()[stageKey] == "":
		return "was taken over earlier", nil
	case i.share != nil && r.DryRun:
		return "would complete the earlier takeover", nil
	case i.share == nil:
		if err := r.validate(ctx, i); err != nil || r.DryRun {
			return r.summary("would be taken over", i), err
		}
	}
	if err := r.adopt(ctx, i); err != nil {
		return "", err
	}
	if err := r.grantAccess(ctx, i); err != nil || i.share.GetAnnotations()[stageKey] != "" {
		return "", err
	}
	return r.summary("taken over", i), nil
}

func (r *run) summary(action string, i *item) string {
	text := fmt.Sprintf("%s in %s, snapshots: %d", action, r.Hosts[i.Host], len(i.Snapshots))
	if r.source.Format == cairn.FormatFiles {
		text += fmt.Sprintf(", rules: %d", len(i.Rules))
	}
	return text
}

// report prints the line of a resource. It returns an error if the other resources would fail in
// the same way.
func (r *run) report(ctx context.Context, i *item, outcome string, err error) error {
	name := r.source.describe(i.Resource)
	oldName := i.oldName()
	if oldName != "" {
		oldName = ", old name: " + oldName
	}
	if err == nil {
		r.Report(name + ": " + outcome + oldName)
		return nil
	}
	if isFatal(ctx, err) {
		return fmt.Errorf("%s%s: %w; repeat the command to continue", name, oldName, err)
	}
	r.problems++
	if outcome = "NOT TAKEN OVER"; i.share != nil {
		outcome = "INCOMPLETE" + oldName
	}
	r.Report(fmt.Sprintf("%s: %s: %v", name, outcome, err))
	return nil
}

func isFatal(ctx context.Context, err error) bool {
	fatal := []error{ctx.Err(), cairn.ErrTimeout, cairn.ErrUnavailable, cairn.ErrUnknownOutcome, cairn.ErrDenied, cairn.ErrUnauthenticated}
	return errors.As(err, new(requestError)) || slices.ContainsFunc(fatal, func(target error) bool { return errors.Is(err, target) })
}
