package takeover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"path"
	"time"

	"github.com/gophercloud/gophercloud/v2"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const taskTimeout = 5 * time.Minute

// wait waits for the task of a resource, given as KIND/ID. It notes each fault that Cairn retries.
// progress may be nil.
func (r *run) wait(ctx context.Context, ref string, request, response proto.Message, progress func(*pb.Task)) error {
	ctx, cancel := context.WithTimeout(ctx, taskTimeout)
	defer cancel()
	var fault string
	_, err := r.WaitFor(ctx, request, response, func(t *pb.Task) {
		if progress != nil {
			progress(t)
		}
		isRetried := t.GetState() == string(cairn.TaskRunning) && !t.GetBlocked() && ctx.Err() == nil
		if message := t.GetFault().GetMessage(); isRetried && message != "" && message != fault {
			fault = message
			r.Note(fmt.Sprintf("%s: waiting for task %s, which Cairn retries: %s", ref, t.GetId(), fault))
		}
	})
	if errors.Is(err, cairn.ErrTimeout) {
		return fmt.Errorf("%w: %s; see: cairn why %s", err, cmp.Or(fault, "the task reports no fault"), ref)
	}
	return err
}

// ref returns a resource as KIND/ID.
func (r *run) ref(i *item) string { return string(r.source.kind()) + "/" + i.ID }

// waitForAdoption is like wait, but gives up as soon as the object turns out to be in use or
// unsuitable. Cairn retries both, but they last until an operator acts.
func (r *run) waitForAdoption(ctx context.Context, ref string, response proto.Message) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var stuck *pb.Task
	err := r.wait(ctx, ref, nil, response, func(t *pb.Task) {
		if code := cairn.FaultCode(t.GetFault().GetCode()); code == cairn.FaultInUse || code == cairn.FaultPrecondition || code.IsPermanent() {
			stuck = t
			cancel()
		}
	})
	if err != nil && stuck != nil {
		stuck.Blocked = true
		return &client.TaskError{Task: stuck}
	}
	return err
}

// validate lets the cluster check the adoption. Snapshots and rules cannot be tried before their
// share exists, but their texts have the same limits as a share's.
func (r *run) validate(ctx context.Context, i *item) error {
	try := func(l Labels) error {
		request := proto.CloneOf(i.request)
		request.Mutation, request.DisplayName, request.Description, request.Metadata = &pb.Mutation{DryRun: true}, &l.Name, l.Description, l.Metadata
		_, err := r.Shares.ManageShare(ctx, request)
		return err
	}
	if err := try(i.Labels); err != nil {
		return err
	}
	for _, s := range i.Snapshots {
		if err := try(s.Labels); err != nil {
			return fmt.Errorf("snapshot %s: %w", s.ID, err)
		}
	}
	for _, rule := range i.Rules {
		if err := try(Labels{Metadata: rule.Metadata}); err != nil {
			return fmt.Errorf("rule for %s: %w", rule.Who, err)
		}
	}
	return nil
}

// ensureProject creates a project under its old ID. An existing project is not changed.
func (r *run) ensureProject(ctx context.Context, id string) error {
	if r.projects == nil {
		all, err := allPages(func(token string) (*pb.ListProjectsResponse, error) {
			return r.Projects.ListProjects(ctx, &pb.ListProjectsRequest{PageToken: token})
		}, (*pb.ListProjectsResponse).GetProjects)
		if err != nil {
			return err
		}
		r.projects = map[string]bool{}
		for _, p := range all {
			r.projects[p.GetName()] = true
		}
	}
	if r.projects[id] {
		return nil
	}
	// A project without a record exists as soon as it has a share, and its name is its ID.
	old, ok := r.source.Projects[id]
	err := errors.New("the old Keystone does not list it")
	if ok {
		_, err = r.Projects.CreateProject(ctx, &pb.CreateProjectRequest{Project: &pb.Project{Name: id, DisplayName: old.Name, Description: old.Description}})
	}
	if !ok || errors.Is(err, cairn.ErrExists) || errors.Is(err, cairn.ErrInvalid) {
		r.Note(fmt.Sprintf("project %s gets its ID as its name: %v", id, err))
		err = nil
	}
	r.projects[id] = err == nil
	return err
}

// checkUnchanged reads a resource again. The old API needs no back end to reserve a volume or to
// offer it for transfer, and the listing may be hours old.
func (r *run) checkUnchanged(ctx context.Context, old *Resource) error {
	switch now, err := r.source.reread(ctx, old); {
	case gophercloud.ResponseCodeIs(err, http.StatusNotFound):
		return errors.New("was deleted in the old service during this run")
	case err != nil:
		return err
	case now.Obstacle != "":
		return errors.New(now.Obstacle)
	case now.Status != old.Status:
		return fmt.Errorf("got the status %.40q during this run", now.Status)
	case now.Project != old.Project || now.Host != old.Host || now.Size != old.Size || now.Type != old.Type || now.Group != old.Group || now.ObjectID != old.ObjectID:
		return errors.New("was changed in the old service during this run")
	}
	return nil
}

// adopt makes the object a share, or waits for the adoption that an earlier run started.
func (r *run) adopt(ctx context.Context, i *item) (err error) {
	response := &pb.ManageShareResponse{Share: i.share, Task: i.share.GetTask()}
	if i.share == nil {
		if err := r.checkUnchanged(ctx, i.Resource); err != nil {
			return err
		}
		if err := r.ensureProject(ctx, i.Project); err != nil {
			return err
		}
		if response, err = r.Shares.ManageShare(ctx, i.request); err != nil {
			return err
		}
	}
	if i.share = response.GetShare(); i.share.GetStatus() != string(cairn.StatusCreating) {
		return nil
	}
	err = r.waitForAdoption(ctx, r.ref(i), response)
	failed, ok := errors.AsType[*client.TaskError](err)
	if !ok || errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrTimeout) {
		return err
	}
	// Cairn would keep trying, and might take the object away after the old service has been
	// started again. Cancelling returns it under its old name.
	_, undoErr := r.Tasks.CancelTask(ctx, &pb.CancelTaskRequest{Id: failed.Task.GetId()})
	if undoErr == nil {
		undoErr = r.wait(ctx, r.ref(i), nil, &pb.UnmanageShareResponse{Id: i.ID}, nil)
	}
	if undoErr != nil {
		return fmt.Errorf("%w, and cancelling it failed: %w", err, undoErr)
	}
	i.share = nil
	return errors.New(cmp.Or(failed.Task.GetFault().GetMessage(), err.Error()))
}

// grantAccess copies the access rules and the bootable flag, and moves on to the next stage.
func (r *run) grantAccess(ctx context.Context, i *item) error {
	if i.share.GetAnnotations()[stageKey] != stageAccess {
		return nil
	}
	// The old rules may have changed since the run that planned the adoption.
	if i.Obstacle != "" {
		return errors.New(i.Obstacle)
	}
	if err := checkRules(i.Rules); err != nil {
		return err
	}
	var request *pb.AllowAccessRequest
	var responses []*pb.AllowAccessResponse
	for _, rule := range i.Rules {
		request = &pb.AllowAccessRequest{
			Target: &pb.AccessTarget{Share: i.ID, Project: i.share.GetProject()}, Kind: rule.Kind, Who: rule.Who, Level: rule.Level, Metadata: rule.Metadata,
			Annotations: map[string]string{ruleSpellingKey: rule.Who},
		}
		response, err := r.Access.AllowAccess(ctx, request)
		if err != nil {
			return fmt.Errorf("rule for %s: %w", rule.Who, err)
		}
		responses = append(responses, response)
	}
	update := &pb.UpdateShareRequest{RemoveAnnotations: []string{stageKey}}
	if len(i.Snapshots) > 0 {
		update = &pb.UpdateShareRequest{SetAnnotations: map[string]string{stageKey: stageSnapshots}}
	}
	if i.Annotations[readOnlyKey] == "True" {
		update.ReadOnly = new(true)
	}
	if i.IsBootable {
		update.Bootable = new(true)
	}
	if err := r.update(ctx, i, update); err != nil {
		return err
	}
	for _, response := range responses {
		if err := r.wait(ctx, r.ref(i), request, response, nil); err != nil {
			return fmt.Errorf("rule for %s: %w", response.GetRule().GetWho(), err)
		}
	}
	return nil
}

func (r *run) update(ctx context.Context, i *item, request *pb.UpdateShareRequest) error {
	request.Share, request.Project = i.ID, i.share.GetProject()
	response, err := r.Shares.UpdateShare(ctx, request)
	if err == nil {
		i.share = response.GetShare()
	}
	return err
}

// adoptSnapshots adopts the snapshots from the oldest to the newest, and completes the takeover. It
// skips one that is not in the pool. It stops at other failures, so that the order stays correct.
func (r *run) adoptSnapshots(ctx context.Context, i *item, p *pool) error {
	var missing error
	for _, s := range i.Snapshots {
		var response *pb.ManageSnapshotResponse
		switch found, err := r.Snapshots.GetSnapshot(ctx, &pb.GetSnapshotRequest{Snapshot: s.ID, Project: i.share.GetProject()}); {
		case err == nil && found.GetSnapshot().GetStatus() != string(cairn.StatusCreating):
			continue
		case err == nil:
			response = &pb.ManageSnapshotResponse{Snapshot: found.GetSnapshot()}
		case !errors.Is(err, cairn.ErrNotFound):
			return fmt.Errorf("snapshot %s: %w", s.ID, err)
		default:
			object, err := p.findObject(func(o *pb.PoolObject) bool { return path.Base(o.GetShare()) == i.share.GetName() }, s.ObjectIDs...)
			if err != nil {
				missing = cmp.Or(missing, fmt.Errorf("snapshot %s: %w", s.ID, err))
				continue
			}
			response, err = r.Snapshots.ManageSnapshot(ctx, &pb.ManageSnapshotRequest{
				Id: s.ID, Share: i.ID, Project: i.share.GetProject(), Object: object.GetName(), Name: s.cairnName(cairn.KindSnapshot),
				DisplayName: &s.Name, Description: s.Description, Metadata: s.Metadata, Annotations: i.SnapshotAnnotations,
			})
			if err != nil {
				return fmt.Errorf("snapshot %s: %w", s.ID, err)
			}
		}
		if err := r.waitForAdoption(ctx, "snapshot/"+s.ID, response); err != nil {
			return fmt.Errorf("snapshot %s: %w", s.ID, err)
		}
	}
	if missing != nil {
		return missing
	}
	return r.update(ctx, i, &pb.UpdateShareRequest{RemoveAnnotations: []string{stageKey}})
}
