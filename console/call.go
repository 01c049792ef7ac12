package console

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	// actionTimeout is the timeout for a mutating call. The page may retry, because an idempotency
	// token ensures that each change is applied once.
	actionTimeout = 20 * time.Second
	// slowActionTimeout applies to calls that wait for restic or mkfs. Deleting a backup prunes its
	// repository.
	slowActionTimeout = 10 * time.Minute
	// maxCallBytes limits the size of the request body of one call.
	maxCallBytes = 64 << 10
)

// actionMethods lists the API methods that a page may call for a user's action, including the
// lookups that precede an action.
var actionMethods = []string{
	pb.AccessService_AllowAccess_FullMethodName,
	pb.AccessService_DenyAccess_FullMethodName,
	pb.AccessService_ResetPassword_FullMethodName,
	pb.AccountService_AssignRole_FullMethodName,
	pb.AccountService_CreateAccount_FullMethodName,
	pb.AccountService_SetPassword_FullMethodName,
	pb.AccountService_UnassignRole_FullMethodName,
	pb.AccountService_UpdateAccount_FullMethodName,
	pb.AlertService_AddAlert_FullMethodName,
	pb.AlertService_RemoveAlert_FullMethodName,
	pb.AlertService_TestAlert_FullMethodName,
	pb.BackupService_CreateBackup_FullMethodName,
	pb.BackupService_DeleteBackup_FullMethodName,
	pb.BackupService_GetMemberRepository_FullMethodName,
	pb.BackupService_ListBackupFiles_FullMethodName,
	pb.BackupService_ListBackupPlans_FullMethodName,
	pb.BackupService_ListBackups_FullMethodName,
	pb.BackupService_PlanBackups_FullMethodName,
	pb.BackupService_RestoreBackup_FullMethodName,
	pb.ClusterService_ExplainPlacement_FullMethodName,
	pb.GroupService_CreateGroupSnapshot_FullMethodName,
	pb.GroupService_CreateGroup_FullMethodName,
	pb.GroupService_DeleteGroupSnapshot_FullMethodName,
	pb.GroupService_LockGroupSnapshot_FullMethodName,
	pb.GroupService_DeleteGroup_FullMethodName,
	pb.GroupService_PromoteGroup_FullMethodName,
	pb.GroupService_RevertGroup_FullMethodName,
	pb.GroupService_UpdateGroup_FullMethodName,
	pb.NetworkService_CreateShareNetwork_FullMethodName,
	pb.NetworkService_DeleteShareNetwork_FullMethodName,
	pb.NetworkService_ListShareNetworks_FullMethodName,
	pb.NetworkService_UpdateShareNetwork_FullMethodName,
	pb.NodeService_CreateNodeToken_FullMethodName,
	pb.NodeService_DrainNode_FullMethodName,
	pb.NodeService_ListNodes_FullMethodName,
	pb.NodeService_RemoveNode_FullMethodName,
	pb.PoolService_AddPool_FullMethodName,
	pb.PoolService_FreezePool_FullMethodName,
	pb.PoolService_RemovePool_FullMethodName,
	pb.PoolService_ReplacePool_FullMethodName,
	pb.ProjectService_CreateProject_FullMethodName,
	pb.ProjectService_DeleteProject_FullMethodName,
	pb.ProjectService_ListProjects_FullMethodName,
	pb.ProjectService_UpdateProject_FullMethodName,
	pb.QuotaService_GetCapacity_FullMethodName,
	pb.QuotaService_SetQuota_FullMethodName,
	pb.ReplicaService_AddReplica_FullMethodName,
	pb.ReplicaService_PromoteShare_FullMethodName,
	pb.ReplicaService_RemoveReplica_FullMethodName,
	pb.RoleService_GrantRole_FullMethodName,
	pb.RoleService_RevokeRole_FullMethodName,
	pb.SecurityServiceService_ListSecurityServices_FullMethodName,
	pb.SettingService_AddRepository_FullMethodName,
	pb.SettingService_DisableProtocol_FullMethodName,
	pb.SettingService_EnableProtocol_FullMethodName,
	pb.SettingService_RemoveRepository_FullMethodName,
	pb.ShareService_CloseOpenFiles_FullMethodName,
	pb.ShareService_CreateShare_FullMethodName,
	pb.ShareService_CutOverShare_FullMethodName,
	pb.ShareService_DeleteShare_FullMethodName,
	pb.ShareService_ListOpenFiles_FullMethodName,
	pb.ShareService_ListShares_FullMethodName,
	pb.ShareService_MoveShare_FullMethodName,
	pb.ShareService_ResizeShare_FullMethodName,
	pb.ShareService_RestoreShare_FullMethodName,
	pb.ShareService_RetypeShare_FullMethodName,
	pb.ShareService_RevertShare_FullMethodName,
	pb.SnapshotService_CreateSnapshot_FullMethodName,
	pb.SnapshotService_DeleteSnapshot_FullMethodName,
	pb.SnapshotService_ListSnapshotFiles_FullMethodName,
	pb.SnapshotService_LockSnapshot_FullMethodName,
	pb.SnapshotService_SetSchedule_FullMethodName,
	pb.TaskService_CancelTask_FullMethodName,
	pb.TokenService_CreateToken_FullMethodName,
	pb.TokenService_DeleteToken_FullMethodName,
	pb.TypeService_CreateType_FullMethodName,
	pb.TypeService_DeleteType_FullMethodName,
	pb.TypeService_ListTypes_FullMethodName,
	pb.TypeService_UpdateType_FullMethodName,
	pb.UserService_DeleteUser_FullMethodName,
	pb.VolumeService_AttachVolume_FullMethodName,
	pb.VolumeService_DetachVolume_FullMethodName,
	pb.VolumeService_ScrubVolume_FullMethodName,
}

// callRequest is the JSON form of an API call that a page sends.
type callRequest struct {
	Call    string          `json:"call"` // service and method, such as ClusterService/Why
	Request json.RawMessage `json:"request"`
}

// parse checks that the method is in allowed. It returns the full method name, the decoded request
// and the type of the response.
func (a callRequest) parse(allowed []string) (method string, request proto.Message, responseType protoreflect.MessageType, err error) {
	method = "/cairn.v1." + a.Call
	if !slices.Contains(allowed, method) {
		return "", nil, nil, fmt.Errorf("call %.80q: not allowed from the console: %w", a.Call, cairn.ErrInvalid)
	}
	input, responseType, err := lookupMessageTypes(method)
	if err != nil {
		return "", nil, nil, err
	}
	request = input.New().Interface()
	if len(a.Request) > 0 {
		if err := protojson.Unmarshal(a.Request, request); err != nil {
			return "", nil, nil, fmt.Errorf("call %s: %v: %w", a.Call, err, cairn.ErrInvalid)
		}
	}
	return method, request, responseType, nil
}

// marshalForPage returns the JSON of a message. It rewrites the texts of its faults for a person.
func marshalForPage(m proto.Message) ([]byte, error) {
	err := protorange.Range(m.ProtoReflect(), func(path protopath.Values) error {
		if nested, ok := path.Index(-1).Value.Interface().(protoreflect.Message); ok {
			if fault, ok := nested.Interface().(*pb.Fault); ok {
				fault.Message = cairn.TrimSentinels(fault.GetMessage())
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return protojson.Marshal(m)
}

func timeoutFor(method string) time.Duration {
	switch method {
	case pb.BackupService_DeleteBackup_FullMethodName, pb.BackupService_ListBackupFiles_FullMethodName, pb.BackupService_ListBackupPlans_FullMethodName,
		pb.BackupService_ListBackups_FullMethodName, pb.BackupService_RestoreBackup_FullMethodName,
		pb.AlertService_TestAlert_FullMethodName, pb.PoolService_AddPool_FullMethodName, pb.PoolService_ReplacePool_FullMethodName,
		pb.SettingService_AddRepository_FullMethodName:
		return slowActionTimeout
	}
	return actionTimeout
}

// handleCall makes one API call as the logged-in user. It returns API errors in the body of a
// response with status 200.
func (c *Console) handleCall(w http.ResponseWriter, r *http.Request) {
	s, _, err := c.authenticate(w, r)
	if err != nil {
		writeError(w, httpStatusForError(err), err)
		return
	}
	var body callRequest
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxCallBytes)).Decode(&body); err != nil {
		writeError(w, http.StatusBadRequest, fmt.Errorf("call: %v: %w", err, cairn.ErrInvalid))
		return
	}
	method, request, responseType, err := body.parse(actionMethods)
	if err != nil {
		writeError(w, httpStatusForError(err), err)
		return
	}
	ctx, api := c.apiConnForUser(r, s.Person)
	timeout := timeoutFor(method)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// The server's own write deadline is shorter than some calls. If this fails, so does Write.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(timeout + sendTimeout))
	result := responseType.New().Interface()
	if err := api.Invoke(ctx, method, request, result); err != nil {
		text := status.Convert(err)
		writeJSON(w, http.StatusOK, struct {
			Error errorBody `json:"error"`
		}{errorBody{text.Code().String(), cairn.TrimSentinels(text.Message())}})
		return
	}
	text, err := marshalForPage(result)
	if err != nil {
		writeError(w, http.StatusInternalServerError, err)
		return
	}
	writeJSON(w, http.StatusOK, struct {
		Answer json.RawMessage `json:"answer"`
	}{text})
}
