package cli

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/namelist"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// The current project either applies to a command or stops it. It never depends on the terminal
// which project a command uses, because one pipeline would then list names in one project and delete
// them in another.

func (a *App) newProjectUseCmd() *cobra.Command {
	var unset bool
	cmd := a.newCommand(commandSpec{
		use: "use", args: []arg{{"[PROJECT]", completeProjects}}, short: "Choose the project for commands without --project, or show it",
		long: `Choose the current project, in which commands work unless they have --project. Without PROJECT, print it. The choice is stored
in ~/.config/cairn, for this cluster and this user of it. cairn status still covers all projects, and a new user needs --project.

Every change names the current project on stderr. Scripts should pass --project. With --yes or without a terminal, a command
needs it if another project has a share, volume or group of the same name, or if it deletes or overwrites anything else.`,
		example: "cairn project use team\ncairn project use\ncairn project use --unset",
		run: func(ctx context.Context, r *runner, args []string) error {
			switch {
			case unset && len(args) > 0:
				return usagef("project use: give PROJECT or --unset, not both")
			case unset:
				if err := r.storeCurrentProject(""); err != nil {
					return err
				}
			case len(args) > 0:
				if _, err := r.client.Projects().GetProject(ctx, &pb.GetProjectRequest{Project: args[0]}); errors.Is(err, cairn.ErrNotFound) {
					return fmt.Errorf("%w; see: cairn project list", err)
				} else if err != nil {
					return err
				}
				if err := r.storeCurrentProject(args[0]); err != nil {
					return err
				}
			}
			return r.printCurrentProject(ctx)
		},
	})
	cmd.Flags().BoolVar(&unset, "unset", false, "return to the project of the client configuration, or of the user")
	return cmd
}

func (r *runner) printCurrentProject(ctx context.Context) error {
	project, err := r.loadCurrentProject(r.config)
	if err == nil && project == "" {
		project, err = r.defaultProject(ctx)
	}
	if err == nil {
		_, err = fmt.Fprintln(r.Stdout, project)
	}
	return err
}

// currentProjectPaths returns the files for the current project of this cluster and user: one for each
// CA, of which there are two during a rotation. It returns none without a home directory.
func (a *App) currentProjectPaths(cfg client.Config) (paths []string) {
	home := a.Getenv("HOME")
	block, _ := pem.Decode(cfg.Certificate)
	if !filepath.IsAbs(home) || block == nil {
		return nil
	}
	user, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil // The client rejects this configuration.
	}
	for ca, rest := pem.Decode(cfg.CA); ca != nil; ca, rest = pem.Decode(rest) {
		sum := sha256.Sum256(slices.Concat(ca.Bytes, user.RawSubject))
		paths = append(paths, filepath.Join(home, ".config", "cairn", fmt.Sprintf("project-%x", sum[:8])))
	}
	return paths
}

// loadCurrentProject returns "" if the user has chosen none.
func (a *App) loadCurrentProject(cfg client.Config) (string, error) {
	paths := a.currentProjectPaths(cfg)
	for _, path := range paths {
		// A service may inherit a HOME that it cannot enter, whose owner's choice does not apply to it.
		if _, err := os.Lstat(path); isMissing(path) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ENOTDIR) {
			continue
		}
		data, err := os.ReadFile(path)
		project := strings.TrimSpace(string(data))
		if err = cmp.Or(unwrapPathError(err), cairn.CheckName("project", project)); err != nil {
			return "", fmt.Errorf("current project in %s: %w; pass --project, or run: cairn project use --unset", path, err)
		}
		for _, other := range paths {
			if !isMissing(other) {
				continue
			}
			if err := writeCurrentProject(other, project); err != nil {
				a.notef("warning: the current project will be forgotten when the CA rotation ends: %v", err)
			}
		}
		return project, nil
	}
	return "", nil
}

// storeCurrentProject removes the choice if project is "".
func (r *runner) storeCurrentProject(project string) error {
	paths := r.currentProjectPaths(r.config)
	if len(paths) == 0 {
		return usagef("project use: HOME is not set; set it, or pass --project to each command")
	}
	for _, path := range paths {
		if err := writeCurrentProject(path, project); err != nil {
			return fmt.Errorf("current project: %w", err)
		}
	}
	return nil
}

// forgetDeletedProject removes the choice if it is that project. It only warns of a failure, because
// the deletion has succeeded.
func (r *runner) forgetDeletedProject(project string) {
	current, err := r.loadCurrentProject(r.config)
	if err == nil && current != project {
		return
	}
	if err == nil {
		err = r.storeCurrentProject("")
	}
	if err != nil {
		r.notef("warning: %v", err)
		return
	}
	r.notef("project %s: is no longer the current project", project)
}

// writeCurrentProject replaces the file atomically, or removes it if project is "".
func writeCurrentProject(path, project string) (err error) {
	switch {
	case project == "" && isMissing(path):
		return nil
	case project == "":
		return os.Remove(path)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	file, err := openSecretFile(path, true)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.close()) }()
	return file.commit([]byte(project + "\n"))
}

// connectInCurrentProject is like connect, but the current project replaces that of the client
// configuration if it applies.
func (a *App) connectInCurrentProject(f *flags, applies bool) (*runner, error) {
	cfg, err := a.loadClientConfig(f)
	current := ""
	if err == nil && applies && f.project == "" {
		current, err = a.loadCurrentProject(cfg)
	}
	if err != nil {
		return nil, err
	}
	cfg.Project = cmp.Or(current, cfg.Project)
	r, err := a.connectWith(cfg, f)
	if err == nil {
		r.currentProject = current
	}
	return r, err
}

// selectedProject returns the project of --project or of cairn project use, or "".
func (r *runner) selectedProject() string { return cmp.Or(r.flags.project, r.currentProject) }

// isUnattended reports whether the command may be part of a script.
func (r *runner) isUnattended() bool { return r.flags.change.yes || !r.Terminal(r.Stdin) }

// checkCurrentProjectIsMeant names the current project on stderr where the user could overlook it. It
// stops a script that may have been written for another project before it acts on the wrong data.
func (r *runner) checkCurrentProjectIsMeant(ctx context.Context, s commandSpec, args []string) error {
	if r.currentProject == "" || s.use == "apply" || s.use == "diff" { // readManifest checks their files.
		return nil
	}
	isListing := s.features&withStale != 0
	if r.isUnattended() && !isListing && !r.flags.change.dryRun {
		const advice = "; with --yes or without a terminal, pass --project"
		if ref := subjectOf(s, args); ref != "" {
			others, err := r.findInOtherProjects(ctx, ref)
			if err != nil {
				return fmt.Errorf("%s: cannot check whether other projects have that name: %w"+advice, ref, err)
			}
			if len(others) > 0 {
				return usagef("%s: may mean that of project %s, but the current project is %s"+advice, ref, namelist.Join(others), r.currentProject)
			}
		} else if s.features&withConfirm != 0 || slices.Contains(removingVerbs, s.use) || s.use == "restore-files" {
			return usagef("%s: would act on the current project %s"+advice, s.use, r.currentProject)
		}
	}
	if !isListing || r.isUnattended() {
		r.notef("in project %s", r.currentProject)
	}
	return nil
}

// checkRoleScopeIsMeant stops a command that may rely on the current project for a new user's role.
// Without --project, a reader can see all projects.
func (r *runner) checkRoleScopeIsMeant(cmd *cobra.Command, user, role string) error {
	if cmd.Flags().Changed("project") || role == string(cairn.UserAdmin) || role == string(cairn.UserOperator) {
		return nil
	}
	current, err := r.loadCurrentProject(r.config)
	if err != nil || current == "" {
		return err
	}
	return usagef("user %s: the current project does not apply to roles; add --project %s, or --project '' for none, which lets a reader see all projects", user, current)
}

// checkAllProjectsAreMeant stops a change of all projects that may be meant for the current one.
func (r *runner) checkAllProjectsAreMeant(ref string) error {
	current, err := r.loadCurrentProject(r.config)
	if err != nil || current == "" {
		return err
	}
	return usagef("%s: the current project does not apply; add --project %s, or --project '*' for all projects", ref, current)
}

// subjectOf returns KIND/NAME of the share, volume or group that the first argument names, or "".
func subjectOf(s commandSpec, args []string) string {
	// The groups of users have no completer.
	if len(s.args) == 0 || len(args) == 0 || s.args[0].complete == nil {
		return ""
	}
	kind := cairn.KindShare
	switch name := strings.Trim(s.args[0].name, "[]"); {
	case name == volumeArg.name:
		kind = cairn.KindVolume
	case name == groupArg.name:
		kind = cairn.KindGroup
	case !strings.Contains(name, shareArg.name):
		return ""
	}
	// The argument may be the path of a snapshot.
	parts := strings.Split(trimKindPrefix(cairn.KindSnapshot, args[0]), "/")
	if len(parts) > 1 && isNamedInProject(cairn.Kind(parts[0])) {
		return parts[0] + "/" + parts[1]
	}
	return kindRef(kind, parts[0])
}

func isNamedInProject(kind cairn.Kind) bool {
	return kind == cairn.KindShare || kind == cairn.KindVolume || kind == cairn.KindGroup
}

// maxSearchedProjects limits the requests of findInOtherProjects, which sends one for each project.
const maxSearchedProjects = 100

// findInOtherProjects returns the other projects that have a share, volume or group of that name. The
// server shows only those in which the user has a role.
func (r *runner) findInOtherProjects(ctx context.Context, ref string) (found []string, _ error) {
	projects, err := r.listProjects(ctx)
	if err != nil {
		return nil, err
	}
	if len(projects) > maxSearchedProjects {
		return nil, preconditionf("there are more than %d projects", maxSearchedProjects)
	}
	for _, p := range projects {
		if p.GetName() == r.config.Project {
			continue
		}
		name, err := r.fetchName(ctx, ref, p.GetName())
		if err != nil && !errors.Is(err, cairn.ErrNotFound) {
			return nil, err
		}
		if err == nil && strings.HasSuffix(ref, "/"+name) { // An ID is found in every project.
			found = append(found, p.GetName())
		}
	}
	return found, nil
}

func (r *runner) fetchName(ctx context.Context, ref, project string) (string, error) {
	if strings.HasPrefix(ref, string(cairn.KindGroup)+"/") {
		resp, err := r.GetGroup(ctx, &pb.GetGroupRequest{Group: ref, Project: project})
		return resp.GetGroup().GetName(), err
	}
	resp, err := r.GetShare(ctx, &pb.GetShareRequest{Share: ref, Project: project})
	return resp.GetShare().GetName(), err
}

// elsewhereError is a name that was not found, with the other projects that have it.
type elsewhereError struct {
	error
	projects []string
}

func (e *elsewhereError) Unwrap() error { return e.error }

func (e *elsewhereError) advice() string {
	if len(e.projects) > 1 {
		return "the projects " + namelist.Join(e.projects) + " have one: add --project"
	}
	return fmt.Sprintf("project %s has one: add --project %[1]s, or run: cairn project use %[1]s", shellQuote(e.projects[0]))
}

// addOtherProjects adds to an unknown name the projects in which it exists. If the search fails, the
// error keeps its general advice.
func (r *runner) addOtherProjects(ctx context.Context, err error) error {
	cause, args := cairn.CauseOf(err)
	kind := cairn.Kind(args["kind"])
	if cause != cairn.CauseNoSuchObject || !isNamedInProject(kind) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, projectLookupTimeout)
	defer cancel()
	if projects, _ := r.findInOtherProjects(ctx, kindRef(kind, args["name"])); len(projects) > 0 {
		return &elsewhereError{err, projects}
	}
	return err
}
