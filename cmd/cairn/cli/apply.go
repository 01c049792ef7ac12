package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/manifest"
)

// manifestFlags are the flags of apply and diff.
type manifestFlags struct {
	files   []string
	options manifest.Options
}

// register adds the --file and --prune flags to cmd. prune is the help text of --prune.
func (f *manifestFlags) register(cmd *cobra.Command, prune string) {
	cmd.Flags().StringArrayVarP(&f.files, "file", "f", nil, "YAML `FILE`, or - for stdin; may be repeated")
	cmd.Flags().BoolVar(&f.options.Prune, "prune", false, prune)
}

func (a *App) newApplyCmd() *cobra.Command {
	var f manifestFlags
	cmd := a.newCommand(commandSpec{
		use: "apply", short: "Create and update resources from a YAML file", features: withProject | withDryRun | withWait | withConfirm,
		long: `Create and update the pools, protocols, backup repositories, types, quotas, networks, shares, volumes, groups, access
rules and schedules that a YAML file declares. cairn export writes such a file. The command validates the whole file before
the first change, and prints each change. If it is interrupted, repeat it. Passwords of new users are shown only once.

Nothing is deleted without --prune, which asks first; without a terminal, pass --yes. Pruning applies to the lists that
the file contains for a project (shares, volumes, groups), and to the rules, schedules, metadata and members of declared
resources. It deletes types only with --project '*', and never pools, protocols or repositories.`,
		example: `
echo 'shares: [{name: docs, size: 10G, type: mirrored-share}]' | cairn apply -f -
cairn apply -f web.yaml --prune`,
		run: func(ctx context.Context, r *runner, _ []string) error { return r.applyManifestFiles(ctx, f) },
	})
	f.register(cmd, "also delete resources that the file does not declare")
	cmd.Flags().BoolVar(&f.options.Snapshots, "snapshots", false, "with --prune: also delete shares, volumes and groups that have snapshots")
	return cmd
}

// exitDiffers is the exit code of cairn diff when there are differences, as in diff(1).
const exitDiffers = 1

func (a *App) newDiffCmd() *cobra.Command {
	var f manifestFlags
	cmd := a.newCommand(commandSpec{
		use: "diff", short: "Show what cairn apply would change", features: withProject | noDeadline,
		long: `Show what cairn apply would change, one line for each change: + creates, ~ updates, and - deletes. The command only
reads; cairn apply --dry-run also checks permissions, quotas and capacity.

Exit codes: 0 no differences; 1 differences; 2 or more an error, as for other commands, except that general errors exit
with 2 instead of 1.`,
		example: "cairn diff -f web.yaml --prune",
		run: func(ctx context.Context, r *runner, _ []string) error {
			want, err := r.readManifest(ctx, f)
			if err != nil {
				return err
			}
			plan, err := r.planChanges(ctx, want, f.options)
			if err != nil {
				return err
			}
			r.warnAboutNewProjects(ctx, want)
			if err := r.printChanges(plan.Changes...); err != nil {
				return err
			}
			if r.reportUndeclaredResources(plan); len(plan.Changes) > 0 {
				return &exitCodeError{code: exitDiffers}
			}
			return nil
		},
	})
	f.register(cmd, "also show what cairn apply --prune would delete")
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := run(cmd, args)
		if _, differs := errors.AsType[*exitCodeError](err); !differs && exitCode(err) == exitDiffers {
			return &exitCodeError{code: exitUsage, err: err}
		}
		return err
	}
	return cmd
}

func (r *runner) readManifest(ctx context.Context, f manifestFlags) (*manifest.Manifest, error) {
	if len(f.files) == 0 {
		return nil, usagef("-f is missing; give a file, or - for stdin")
	}
	var files []manifest.File
	for _, path := range f.files {
		file, err := r.readManifestFile(ctx, path)
		if err != nil {
			return nil, err
		}
		files = append(files, file)
	}
	project, err := r.defaultProject(ctx)
	if err != nil {
		return nil, err
	}
	scope := manifest.Scope{Default: project, IsExclusive: r.flags.project != "" && project != manifest.AllProjects}
	if r.currentProject != "" && r.isUnattended() {
		scope.WhyNoDefault = "with --yes or without a terminal, the current project " + project + " does not apply to a file, so add the key or pass --project"
	}
	return manifest.Parse(scope, files...)
}

// warnAboutNewProjects precedes the changes, so that it also appears in a dry run and before a prompt.
func (r *runner) warnAboutNewProjects(ctx context.Context, want *manifest.Manifest) {
	for _, project := range want.Projects() {
		if warning := r.describeNewProject(ctx, project); warning != "" {
			r.notef("%s", warning)
		}
	}
}

// readManifestFile reads a manifest from path, or from stdin for "-". If ctx is cancelled, it
// abandons a blocked read, because the process is about to exit.
func (a *App) readManifestFile(ctx context.Context, path string) (manifest.File, error) {
	name := path
	if path == "-" {
		name = "stdin"
	}
	var data []byte
	done := make(chan error, 1)
	go func() {
		var err error
		in := a.Stdin
		if path != "-" {
			file, err := os.Open(path)
			if err != nil {
				done <- err
				return
			}
			defer func() { _ = file.Close() }()
			in = file
		}
		data, err = io.ReadAll(io.LimitReader(in, manifest.MaxFileSize+1))
		done <- err
	}()
	select {
	case <-ctx.Done():
		return manifest.File{}, fmt.Errorf("%s: %w", name, ctx.Err())
	case err := <-done:
		if err != nil {
			return manifest.File{}, usagef("%s: %v; -f wants a YAML file, or - for stdin", name, unwrapPathError(err))
		}
		return manifest.File{Name: name, Data: data}, nil
	}
}

func (r *runner) planChanges(ctx context.Context, want *manifest.Manifest, o manifest.Options) (*manifest.Plan, error) {
	listing, err := r.fetchResourcesOfProjects(ctx, want.Projects()...)
	if err != nil {
		return nil, err
	}
	// Read only what the file declares, because these lists need higher roles.
	if want.HasPools() {
		err = r.addPoolsToListing(ctx, &listing)
	}
	if err == nil && want.HasAddressRanges() {
		listing.AddressRanges, err = r.listAddressRanges(ctx)
	}
	if err == nil && want.HasSettings() {
		err = r.addSettingsToListing(ctx, &listing)
	}
	if err != nil {
		return nil, err
	}
	o.Types = r.flags.project == manifest.AllProjects
	return manifest.Compare(want, manifest.FromListing(listing), o)
}

func (r *runner) applyManifestFiles(ctx context.Context, f manifestFlags) error {
	if f.options.Snapshots && !f.options.Prune {
		return usagef("apply: --snapshots needs --prune")
	}
	want, err := r.readManifest(ctx, f)
	if err != nil {
		return err
	}
	plan, err := r.planChanges(ctx, want, f.options)
	if err != nil {
		return err
	}
	if len(plan.Busy) > 0 && !r.flags.change.dryRun {
		if err := r.waitForBusyShares(ctx, plan.Busy); err != nil {
			return err
		}
		if plan, err = r.planChanges(ctx, want, f.options); err != nil {
			return err
		}
	}
	for _, c := range plan.Changes {
		if _, err := r.sendManifestChange(ctx, c, true); err != nil && !c.MayBeResolvedByEarlierChange(err) {
			return addManifestLineToError(c, err)
		}
	}
	r.reportUndeclaredResources(plan)
	r.warnAboutNewProjects(ctx, want)
	switch {
	case len(plan.Changes) == 0:
		r.notef("no changes")
		return nil
	case r.printIfDryRun("make these changes:"):
		return r.printChanges(plan.Changes...)
	}
	if err := r.confirmDeletions(ctx, plan.Changes, f.options.Snapshots); err != nil {
		return err
	}
	return r.applyManifestChanges(ctx, plan.Changes)
}

func (r *runner) confirmDeletions(ctx context.Context, changes []manifest.Change, withSnapshots bool) error {
	var lines []string
	for _, c := range changes {
		if c.Action == manifest.Delete {
			lines = append(lines, c.String())
		}
	}
	if len(lines) == 0 || r.flags.change.yes {
		return nil
	}
	prompt := fmt.Sprintf("--prune: %d of the %d changes are deletions", len(lines), len(changes))
	if withSnapshots {
		prompt += ", which include snapshots"
	}
	return r.App.confirm(ctx, true, prompt, lines...)
}

func (r *runner) printChanges(changes ...manifest.Change) error {
	for _, c := range changes {
		if _, err := fmt.Fprintln(r.Stdout, sanitizeLine(c.String())); err != nil {
			return fmt.Errorf("stdout: %w", unwrapPathError(err))
		}
	}
	return nil
}

func (r *runner) reportUndeclaredResources(plan *manifest.Plan) {
	if plan.Retained > 0 {
		r.notef("undeclared resources retained: %d; cairn diff --prune lists them", plan.Retained)
	}
}

// addManifestLineToError annotates err with the manifest line of the failed change.
func addManifestLineToError(c manifest.Change, err error) error {
	// Add the object's name, which these two kinds of error do not include.
	if errors.Is(err, cairn.ErrInvalid) || errors.Is(err, cairn.ErrDenied) {
		err = fmt.Errorf("%s: %w", c.Ref, err)
	}
	return c.Wrap(err)
}
