package cli

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/manifest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// sentChange is a committed change whose task may still run.
type sentChange struct {
	manifest.Change
	response proto.Message
}

// applyManifestChanges applies a plan's changes stage by stage. It sends all changes of a stage
// before it waits for any, so that their tasks run concurrently. --wait=false skips only the wait
// after the last stage.
func (r *runner) applyManifestChanges(ctx context.Context, changes []manifest.Change) error {
	waitsAtEnd := r.flags.change.wait
	var sent []sentChange
	var created []*pb.Share
	defer func() { r.noteSingleCopies(ctx, created...) }()
	for i, c := range changes {
		response, err := r.sendManifestChange(ctx, c, false)
		if err == nil {
			err = r.printAppliedManifestChange(c, response)
		}
		if err != nil {
			return r.reportPartialApply(i, changes, addManifestLineToError(c, err))
		}
		if resp, ok := response.(*pb.CreateShareResponse); ok {
			created = append(created, resp.GetShare())
		}
		// Do not wait for a new replica: copying may take hours, and no later change depends on it.
		if _, isCopy := response.(*pb.AddReplicaResponse); !isCopy {
			sent = append(sent, sentChange{c, response})
		}
		isLast := i == len(changes)-1
		if !isLast && changes[i+1].Stage == c.Stage {
			continue
		}
		r.flags.change.wait = waitsAtEnd || !isLast
		for _, one := range sent {
			if err := r.waitForManifestChange(ctx, one); err != nil {
				return r.reportPartialApply(i+1, changes, one.Wrap(err))
			}
		}
		sent = nil
	}
	if slices.ContainsFunc(changes, func(c manifest.Change) bool { return isDefaultScheduleSetBy(c.Request) }) {
		r.warnIfLocalSharesLackSchedules(ctx, "*")
	}
	return nil
}

// waitForManifestChange waits for the task of a change, or until the nodes have applied a setting.
func (r *runner) waitForManifestChange(ctx context.Context, c sentChange) error {
	if changed, ok := c.response.(interface{ GetSetting() *pb.Setting }); ok {
		return r.finishSettingChange(ctx, changed.GetSetting(), nil)
	}
	return r.waitForOperation(ctx, c.Ref, c.Request, c.response)
}

// waitForBusyShares waits for tasks that started before this command. It waits even with
// --wait=false, because the plan depends on their results.
func (r *runner) waitForBusyShares(ctx context.Context, shares []*pb.Share) error {
	defer func(wait bool) { r.flags.change.wait = wait }(r.flags.change.wait)
	r.flags.change.wait = true
	for _, s := range shares {
		running := s.GetMove()
		if s.GetTask().GetState() == string(cairn.TaskRunning) {
			running = s.GetTask()
		}
		var err error
		if running.GetState() == string(cairn.TaskRunning) {
			_, err = r.waitForTask(ctx, shareRef(s), running)
		} else {
			err = r.waitForOperation(ctx, shareRef(s), nil, &pb.CreateShareResponse{Share: s})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *runner) reportPartialApply(sent int, changes []manifest.Change, err error) error {
	r.notef("%d of %d changes were sent; repeat the command to continue", sent, len(changes))
	return err
}

// printAppliedManifestChange prints a change that the server accepted. It includes any new
// password, which only this response contains.
func (r *runner) printAppliedManifestChange(c manifest.Change, response proto.Message) error {
	allowed, _ := response.(*pb.AllowAccessResponse)
	updated, _ := response.(*pb.UpdateShareResponse)
	grouped, _ := response.(*pb.UpdateUserGroupResponse)
	r.printNotes(c.Ref, slices.Concat(allowed.GetNotes(), updated.GetNotes(), grouped.GetNotes()))
	if allowed.GetPassword() != nil {
		r.notef("warning: a password is shown only once; save it now")
		c.What += fmt.Sprintf(", login %s, password %s", allowed.GetPassword().GetWho(), allowed.GetPassword().GetPassword())
		_, err := fmt.Fprintln(r.Stdout, c) // Avoid sanitizeLine, which may truncate the password.
		return err
	}
	return r.printChanges(c)
}

// sendManifestChange calls the API method that matches the type of the change's request.
func (r *runner) sendManifestChange(ctx context.Context, c manifest.Change, dryRun bool) (proto.Message, error) {
	message := proto.Clone(c.Request).ProtoReflect()
	message.Set(message.Descriptor().Fields().ByName("mutation"), protoreflect.ValueOfMessage((&pb.Mutation{DryRun: dryRun}).ProtoReflect()))
	for field, file := range map[protoreflect.Name]string{"password": c.PasswordFile, "secret_access_key": c.SecretKeyFile, "rest_password": c.RESTPasswordFile} {
		if file == "" {
			continue
		}
		secret, err := r.readNewPassword(ctx, file)
		if err != nil {
			return nil, err
		}
		message.Set(message.Descriptor().Fields().ByName(field), protoreflect.ValueOfString(secret))
	}
	switch in := message.Interface().(type) {
	case *pb.AddPoolRequest:
		return r.AddPool(ctx, in)
	case *pb.EnableProtocolRequest:
		return r.client.Settings().EnableProtocol(ctx, in)
	case *pb.AddRepositoryRequest:
		return r.client.Settings().AddRepository(ctx, in)
	case *pb.AddAddressRangeRequest:
		resp, err := r.client.Networks().AddAddressRange(ctx, in)
		if !dryRun {
			r.printNotes(c.Ref, resp.GetNotes())
		}
		return resp, err
	case *pb.CreateProjectRequest:
		return r.client.Projects().CreateProject(ctx, in)
	case *pb.UpdateProjectRequest:
		defer r.watchBackups(ctx, in)()
		return r.client.Projects().UpdateProject(ctx, in)
	case *pb.CreateTypeRequest:
		return r.CreateType(ctx, in)
	case *pb.UpdateTypeRequest:
		defer r.watchBackups(ctx, in)()
		return r.UpdateType(ctx, in)
	case *pb.DeleteTypeRequest:
		return r.DeleteType(ctx, in)
	case *pb.SetQuotaRequest:
		return r.SetQuota(ctx, in)
	case *pb.CreateSegmentRangeRequest:
		return r.client.Networks().CreateSegmentRange(ctx, in)
	case *pb.CreateShareNetworkRequest:
		return r.client.Networks().CreateShareNetwork(ctx, in)
	case *pb.UpdateShareNetworkRequest:
		return r.client.Networks().UpdateShareNetwork(ctx, in)
	case *pb.CreateFileServerRequest:
		return r.client.ShareServers().CreateFileServer(ctx, in)
	case *pb.UpdateUserGroupRequest:
		return r.UpdateUserGroup(ctx, in)
	case *pb.CreateSecurityServiceRequest:
		return r.client.SecurityServices().CreateSecurityService(ctx, in)
	case *pb.UpdateSecurityServiceRequest:
		return r.client.SecurityServices().UpdateSecurityService(ctx, in)
	case *pb.CreateShareRequest:
		return r.CreateShare(ctx, in)
	case *pb.RetypeShareRequest:
		resp, err := r.RetypeShare(ctx, in)
		if task := resp.GetTask(); task != nil { // Only this response has the warnings of the request.
			r.printWarnings(task.GetWarnings())
			task.Warnings = nil
		}
		return resp, err
	case *pb.ResizeShareRequest:
		return r.ResizeShare(ctx, in)
	case *pb.UpdateShareRequest:
		return r.UpdateShare(ctx, in)
	case *pb.SetServiceAddressRequest:
		return r.SetServiceAddress(ctx, in)
	case *pb.AddReplicaRequest:
		return r.AddReplica(ctx, in)
	case *pb.DeleteShareRequest:
		return r.DeleteShare(ctx, in)
	case *pb.AllowAccessRequest:
		return r.AllowAccess(ctx, in)
	case *pb.DenyAccessRequest:
		return r.DenyAccess(ctx, in)
	case *pb.SetScheduleRequest:
		if err := r.checkClusterSupportsLock(ctx, in.GetLockSeconds()); err != nil {
			return nil, err
		}
		return r.SetSchedule(ctx, in)
	case *pb.PlanBackupsRequest:
		return r.PlanBackups(ctx, in)
	case *pb.CreateGroupRequest:
		return r.CreateGroup(ctx, in)
	case *pb.UpdateGroupRequest:
		return r.UpdateGroup(ctx, in)
	case *pb.DeleteGroupRequest:
		return r.DeleteGroup(ctx, in)
	}
	return nil, fmt.Errorf("request %T: %w", c.Request, cairn.ErrNotSupported)
}
