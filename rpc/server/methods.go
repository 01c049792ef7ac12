package server

import (
	"strings"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionalpha "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// scope specifies whether a method concerns one project or the whole cluster.
type scope uint8

const (
	// scopeProject methods concern one project. Users who are bound to a project may call them, and
	// the handler shows them only that project.
	scopeProject scope = iota
	// scopeCluster methods concern the whole cluster. Users who are bound to a project may not call
	// them.
	scopeCluster
)

// effect specifies whether a method changes state, and on which node it runs.
type effect uint8

const (
	// localRead methods change nothing and run on the node that received the call.
	localRead effect = iota
	// leaderRead methods change nothing, but run on the leader because they need data that only the
	// leader collects.
	leaderRead
	// leaderChange methods are forwarded to the leader. Every change is audited, and its request
	// has a Mutation.
	leaderChange
	// localChange methods make a change, but run on the node that received the call.
	localChange
	// dataRead methods are like localRead, but return the contents of files, so they are audited.
	dataRead
	// dataWrite methods are like dataRead, but write files. They change no replicated state.
	dataWrite
)

func (e effect) isChange() bool     { return e == leaderChange || e == localChange }
func (e effect) copiesFiles() bool  { return e == dataRead || e == dataWrite }
func (e effect) runsOnLeader() bool { return e == leaderChange || e == leaderRead }

// methodPolicy holds a method's required role, scope and effect.
type methodPolicy struct {
	minRole cairn.UserRole
	scope   scope
	effect
}

// anyUser is the minimum role of methods that even a user without a role may call. Their handlers
// must check the caller's rights: caller.canSee is true everywhere for such a user.
const anyUser cairn.UserRole = ""

// methods holds the policy of every method that users may call. Calls of other methods are
// rejected.
var methods = map[string]methodPolicy{
	pb.ShareService_RecordUnplacedShare_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},

	pb.ShareService_CreateShare_FullMethodName:       {cairn.UserMember, scopeProject, leaderChange},
	pb.ShareService_CreateShares_FullMethodName:      {cairn.UserMember, scopeProject, leaderChange},
	pb.ShareService_GetShare_FullMethodName:          {cairn.UserReader, scopeProject, localRead},
	pb.ShareService_ListShares_FullMethodName:        {cairn.UserReader, scopeProject, localRead},
	pb.ShareService_DeleteShare_FullMethodName:       {cairn.UserMember, scopeProject, leaderChange},
	pb.ShareService_RestoreShare_FullMethodName:      {cairn.UserMember, scopeProject, leaderChange},
	pb.ShareService_ResizeShare_FullMethodName:       {cairn.UserMember, scopeProject, leaderChange},
	pb.ShareService_RevertShare_FullMethodName:       {cairn.UserMember, scopeProject, leaderChange},
	pb.ShareService_UpdateShare_FullMethodName:       {cairn.UserMember, scopeProject, leaderChange},
	pb.ShareService_SetServiceAddress_FullMethodName: {cairn.UserOperator, scopeCluster, leaderChange},
	pb.ShareService_ManageShare_FullMethodName:       {cairn.UserOperator, scopeCluster, leaderChange},
	pb.ShareService_UnmanageShare_FullMethodName:     {cairn.UserOperator, scopeCluster, leaderChange},
	pb.ShareService_MoveShare_FullMethodName:         {cairn.UserOperator, scopeProject, leaderChange},
	pb.ShareService_RetypeShare_FullMethodName:       {cairn.UserMember, scopeProject, leaderChange},
	pb.ShareService_OfferShare_FullMethodName:        {cairn.UserMember, scopeProject, leaderChange},
	pb.ShareService_AcceptShare_FullMethodName:       {cairn.UserMember, scopeProject, leaderChange},
	pb.ShareService_ListOpenFiles_FullMethodName:     {cairn.UserMember, scopeProject, localRead},
	pb.ShareService_CloseOpenFiles_FullMethodName:    {cairn.UserMember, scopeProject, localChange},
	pb.ShareService_ImportFiles_FullMethodName:       {cairn.UserMember, scopeProject, dataWrite},
	pb.ShareService_RestoreFiles_FullMethodName:      {cairn.UserMember, scopeProject, dataWrite},
	pb.ShareService_CutOverShare_FullMethodName:      {cairn.UserOperator, scopeProject, leaderChange},

	pb.VolumeService_AttachVolume_FullMethodName:    {cairn.UserMember, scopeProject, leaderChange},
	pb.VolumeService_DetachVolume_FullMethodName:    {cairn.UserMember, scopeProject, leaderChange},
	pb.VolumeService_ReimageVolume_FullMethodName:   {cairn.UserMember, scopeProject, leaderChange},
	pb.VolumeService_ExportVolume_FullMethodName:    {cairn.UserMember, scopeProject, leaderChange},
	pb.VolumeService_ImportVolume_FullMethodName:    {cairn.UserMember, scopeProject, leaderChange},
	pb.VolumeService_RenewLease_FullMethodName:      {cairn.UserMember, scopeProject, leaderChange},
	pb.VolumeService_ScrubVolume_FullMethodName:     {cairn.UserMember, scopeProject, leaderChange},
	pb.VolumeService_ListAttachments_FullMethodName: {cairn.UserReader, scopeProject, localRead},

	pb.VolumeService_AttachSnapshot_FullMethodName:          {cairn.UserMember, scopeProject, leaderChange},
	pb.VolumeService_DetachSnapshot_FullMethodName:          {cairn.UserMember, scopeProject, leaderChange},
	pb.VolumeService_ListSnapshotAttachments_FullMethodName: {cairn.UserReader, scopeProject, localRead},

	pb.ReplicaService_AddReplica_FullMethodName:    {cairn.UserMember, scopeProject, leaderChange},
	pb.ReplicaService_RemoveReplica_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.ReplicaService_GetReplica_FullMethodName:    {cairn.UserReader, scopeProject, localRead},
	pb.ReplicaService_ListReplicas_FullMethodName:  {cairn.UserReader, scopeProject, leaderRead},
	pb.ReplicaService_ResyncReplica_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.ReplicaService_PromoteShare_FullMethodName:  {cairn.UserMember, scopeProject, leaderChange},
	pb.ReplicaService_DrillShare_FullMethodName:    {cairn.UserOperator, scopeProject, localRead},

	pb.SnapshotService_CreateSnapshot_FullMethodName:   {cairn.UserMember, scopeProject, leaderChange},
	pb.SnapshotService_GetSnapshot_FullMethodName:      {cairn.UserReader, scopeProject, localRead},
	pb.SnapshotService_ListSnapshots_FullMethodName:    {cairn.UserReader, scopeProject, localRead},
	pb.SnapshotService_UpdateSnapshot_FullMethodName:   {cairn.UserMember, scopeProject, leaderChange},
	pb.SnapshotService_DeleteSnapshot_FullMethodName:   {cairn.UserMember, scopeProject, leaderChange},
	pb.SnapshotService_ManageSnapshot_FullMethodName:   {cairn.UserOperator, scopeProject, leaderChange},
	pb.SnapshotService_UnmanageSnapshot_FullMethodName: {cairn.UserOperator, scopeProject, leaderChange},
	pb.SnapshotService_LockSnapshot_FullMethodName:     {cairn.UserMember, scopeProject, leaderChange},
	pb.SnapshotService_GetMaxLock_FullMethodName:       {cairn.UserReader, scopeProject, localRead},
	pb.SnapshotService_SetMaxLock_FullMethodName:       {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.SnapshotService_SetSchedule_FullMethodName:      {cairn.UserMember, scopeProject, leaderChange},
	pb.SnapshotService_ListSchedules_FullMethodName:    {cairn.UserReader, scopeProject, localRead},

	pb.SnapshotService_ListSnapshotFiles_FullMethodName: {cairn.UserMember, scopeProject, localRead},
	pb.SnapshotService_ReadSnapshotFile_FullMethodName:  {cairn.UserMember, scopeProject, dataRead},

	pb.GroupService_CreateGroup_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.GroupService_GetGroup_FullMethodName:    {cairn.UserReader, scopeProject, localRead},
	pb.GroupService_ListGroups_FullMethodName:  {cairn.UserReader, scopeProject, localRead},
	pb.GroupService_UpdateGroup_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.GroupService_DeleteGroup_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},

	pb.GroupService_CreateGroupSnapshot_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.GroupService_GetGroupSnapshot_FullMethodName:    {cairn.UserReader, scopeProject, localRead},
	pb.GroupService_ListGroupSnapshots_FullMethodName:  {cairn.UserReader, scopeProject, localRead},
	pb.GroupService_UpdateGroupSnapshot_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.GroupService_LockGroupSnapshot_FullMethodName:   {cairn.UserMember, scopeProject, leaderChange},
	pb.GroupService_DeleteGroupSnapshot_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.GroupService_RevertGroup_FullMethodName:         {cairn.UserMember, scopeProject, leaderChange},
	pb.GroupService_PromoteGroup_FullMethodName:        {cairn.UserOperator, scopeProject, leaderChange},

	pb.GroupTypeService_CreateGroupType_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.GroupTypeService_GetGroupType_FullMethodName:    {cairn.UserReader, scopeProject, localRead},
	pb.GroupTypeService_ListGroupTypes_FullMethodName:  {cairn.UserReader, scopeProject, localRead},
	pb.GroupTypeService_UpdateGroupType_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.GroupTypeService_DeleteGroupType_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},

	pb.AlertService_AddAlert_FullMethodName:    {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.AlertService_ListAlerts_FullMethodName:  {cairn.UserOperator, scopeCluster, localRead},
	pb.AlertService_TestAlert_FullMethodName:   {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.AlertService_RemoveAlert_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},

	pb.SettingService_EnableProtocol_FullMethodName:           {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.SettingService_DisableProtocol_FullMethodName:          {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.SettingService_AddRepository_FullMethodName:            {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.SettingService_ChangeRepositoryPassword_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.SettingService_RemoveRepository_FullMethodName:         {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.SettingService_ListSettings_FullMethodName:             {cairn.UserOperator, scopeCluster, localRead},
	pb.SettingService_GetNodeConfig_FullMethodName:            {cairn.UserAdmin, scopeCluster, localRead},

	pb.NetworkService_AddAddressRange_FullMethodName:      {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.NetworkService_ListAddressRanges_FullMethodName:    {cairn.UserReader, scopeCluster, localRead},
	pb.NetworkService_RemoveAddressRange_FullMethodName:   {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.NetworkService_AssignServiceAddress_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},

	pb.NetworkService_CreateSegmentRange_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.NetworkService_ListSegmentRanges_FullMethodName:  {cairn.UserReader, scopeProject, localRead},
	pb.NetworkService_DeleteSegmentRange_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.NetworkService_CreateShareNetwork_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.NetworkService_GetShareNetwork_FullMethodName:    {cairn.UserReader, scopeProject, localRead},
	pb.NetworkService_ListShareNetworks_FullMethodName:  {cairn.UserReader, scopeProject, localRead},
	pb.NetworkService_UpdateShareNetwork_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.NetworkService_DeleteShareNetwork_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},

	pb.SecurityServiceService_CreateSecurityService_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.SecurityServiceService_GetSecurityService_FullMethodName:    {cairn.UserReader, scopeProject, localRead},
	pb.SecurityServiceService_ListSecurityServices_FullMethodName:  {cairn.UserReader, scopeProject, localRead},
	pb.SecurityServiceService_UpdateSecurityService_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.SecurityServiceService_DeleteSecurityService_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},

	pb.ShareServerService_GetShareServer_FullMethodName:        {cairn.UserReader, scopeProject, localRead},
	pb.ShareServerService_ListShareServers_FullMethodName:      {cairn.UserReader, scopeProject, localRead},
	pb.ShareServerService_CreateFileServer_FullMethodName:      {cairn.UserOperator, scopeCluster, leaderChange},
	pb.ShareServerService_ManageShareServer_FullMethodName:     {cairn.UserOperator, scopeCluster, leaderChange},
	pb.ShareServerService_UnmanageShareServer_FullMethodName:   {cairn.UserMember, scopeProject, leaderChange},
	pb.ShareServerService_DeleteShareServer_FullMethodName:     {cairn.UserMember, scopeProject, leaderChange},
	pb.ShareServerService_MoveShareServer_FullMethodName:       {cairn.UserOperator, scopeCluster, leaderChange},
	pb.ShareServerService_CutOverShareServer_FullMethodName:    {cairn.UserOperator, scopeCluster, leaderChange},
	pb.ShareServerService_CancelShareServerMove_FullMethodName: {cairn.UserOperator, scopeCluster, leaderChange},

	// Below the role operator, checkRepositoryAccess allows only the members' repository.
	pb.BackupService_GetMemberRepository_FullMethodName: {cairn.UserReader, scopeProject, localRead},
	pb.BackupService_CreateBackup_FullMethodName:        {cairn.UserMember, scopeProject, leaderChange},
	pb.BackupService_ListBackups_FullMethodName:         {cairn.UserReader, scopeProject, localRead},
	pb.BackupService_VerifyRepository_FullMethodName:    {cairn.UserOperator, scopeCluster, localChange},
	pb.BackupService_DeleteBackup_FullMethodName:        {cairn.UserMember, scopeProject, localChange},
	pb.BackupService_StartBackupDeletion_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.BackupService_ResumeRestore_FullMethodName:       {cairn.UserOperator, scopeCluster, leaderChange},
	pb.BackupService_RestoreBackup_FullMethodName:       {cairn.UserMember, scopeProject, leaderChange},
	pb.BackupService_ListBackupFiles_FullMethodName:     {cairn.UserMember, scopeProject, localRead},
	pb.BackupService_ReadBackupFile_FullMethodName:      {cairn.UserMember, scopeProject, dataRead},
	pb.BackupService_PlanBackups_FullMethodName:         {cairn.UserOperator, scopeCluster, leaderChange},
	pb.BackupService_ListBackupPlans_FullMethodName:     {cairn.UserOperator, scopeCluster, localRead},

	pb.AccessService_AllowAccess_FullMethodName:   {cairn.UserMember, scopeProject, leaderChange},
	pb.AccessService_DenyAccess_FullMethodName:    {cairn.UserMember, scopeProject, leaderChange},
	pb.AccessService_SetAccess_FullMethodName:     {cairn.UserMember, scopeProject, leaderChange},
	pb.AccessService_ResetPassword_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.AccessService_ListAccess_FullMethodName:    {cairn.UserReader, scopeProject, localRead},
	pb.AccessService_GetAccess_FullMethodName:     {cairn.UserReader, scopeProject, localRead},
	pb.AccessService_UpdateAccess_FullMethodName:  {cairn.UserMember, scopeProject, leaderChange},

	pb.AccessService_UpdateUserGroup_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},
	pb.AccessService_ListUserGroups_FullMethodName:  {cairn.UserReader, scopeProject, localRead},

	pb.AnnotationService_Annotate_FullMethodName:       {cairn.UserMember, scopeProject, leaderChange},
	pb.AnnotationService_PutDocument_FullMethodName:    {cairn.UserMember, scopeProject, leaderChange},
	pb.AnnotationService_GetDocument_FullMethodName:    {cairn.UserReader, scopeProject, localRead},
	pb.AnnotationService_ListDocuments_FullMethodName:  {cairn.UserReader, scopeProject, localRead},
	pb.AnnotationService_DeleteDocument_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},

	pb.TaskService_ListTasks_FullMethodName:  {cairn.UserReader, scopeProject, localRead},
	pb.TaskService_GetTask_FullMethodName:    {cairn.UserReader, scopeProject, localRead},
	pb.TaskService_WaitTask_FullMethodName:   {cairn.UserReader, scopeProject, localRead},
	pb.TaskService_CancelTask_FullMethodName: {cairn.UserMember, scopeProject, leaderChange},

	pb.TypeService_CreateType_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.TypeService_ListTypes_FullMethodName:  {cairn.UserReader, scopeProject, localRead},
	pb.TypeService_GetType_FullMethodName:    {cairn.UserReader, scopeProject, localRead},
	pb.TypeService_UpdateType_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.TypeService_DeleteType_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},

	pb.QuotaService_GetQuota_FullMethodName:    {cairn.UserReader, scopeProject, localRead},
	pb.QuotaService_SetQuota_FullMethodName:    {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.QuotaService_ListLimits_FullMethodName:  {cairn.UserReader, scopeProject, localRead},
	pb.QuotaService_SetLimits_FullMethodName:   {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.QuotaService_ListQuotas_FullMethodName:  {cairn.UserReader, scopeCluster, localRead},
	pb.QuotaService_GetCapacity_FullMethodName: {cairn.UserReader, scopeProject, leaderRead},

	pb.EventService_ListEvents_FullMethodName:   {cairn.UserReader, scopeProject, localRead},
	pb.EventService_FollowEvents_FullMethodName: {cairn.UserReader, scopeProject, localRead},

	pb.ClusterService_GetClusterStatus_FullMethodName:   {cairn.UserReader, scopeCluster, localRead},
	pb.ClusterService_GetHealth_FullMethodName:          {cairn.UserReader, scopeProject, localRead},
	pb.ClusterService_PlanStateBackups_FullMethodName:   {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.ClusterService_ConfirmRestore_FullMethodName:     {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.ClusterService_SetSecondNetwork_FullMethodName:   {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.ClusterService_GetSecondNetwork_FullMethodName:   {cairn.UserReader, scopeCluster, localRead},
	pb.ClusterService_LockCluster_FullMethodName:        {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.ClusterService_GetClusterLock_FullMethodName:     {cairn.UserAdmin, scopeCluster, localRead},
	pb.ClusterService_ReplaceRecoveryKey_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.ClusterService_RebindNode_FullMethodName:         {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.ClusterService_TransferLeadership_FullMethodName: {cairn.UserOperator, scopeCluster, leaderChange},
	pb.ClusterService_Why_FullMethodName:                {cairn.UserReader, scopeProject, localRead},
	pb.ClusterService_GetHistory_FullMethodName:         {cairn.UserReader, scopeProject, localRead},
	pb.ClusterService_GetActivity_FullMethodName:        {cairn.UserReader, scopeProject, localRead},
	pb.ClusterService_ListZones_FullMethodName:          {cairn.UserReader, scopeProject, localRead},
	pb.ClusterService_ExplainPlacement_FullMethodName:   {cairn.UserReader, scopeCluster, leaderRead},
	pb.ClusterService_SimulateLoss_FullMethodName:       {cairn.UserReader, scopeCluster, leaderRead},
	pb.ClusterService_StartRebalance_FullMethodName:     {cairn.UserOperator, scopeCluster, leaderChange},
	pb.ClusterService_PlanRebalance_FullMethodName:      {cairn.UserReader, scopeCluster, leaderRead},
	pb.ClusterService_GetAuthority_FullMethodName:       {cairn.UserReader, scopeProject, localRead},
	pb.ClusterService_RotateKey_FullMethodName:          {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.ClusterService_ReplaceAuthority_FullMethodName:   {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.ClusterService_FinishAuthority_FullMethodName:    {cairn.UserAdmin, scopeCluster, leaderChange},

	pb.NodeService_CreateNodeToken_FullMethodName:    {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.NodeService_ListNodeTokens_FullMethodName:     {cairn.UserAdmin, scopeCluster, localRead},
	pb.NodeService_DeleteNodeToken_FullMethodName:    {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.NodeService_ListNodes_FullMethodName:          {cairn.UserReader, scopeCluster, localRead},
	pb.NodeService_GetNode_FullMethodName:            {cairn.UserReader, scopeCluster, localRead},
	pb.NodeService_SetNodeMaintenance_FullMethodName: {cairn.UserOperator, scopeCluster, leaderChange},

	pb.NodeService_DrainNode_FullMethodName:     {cairn.UserOperator, scopeCluster, leaderChange},
	pb.NodeService_RemoveNode_FullMethodName:    {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.NodeService_CheckNodeStop_FullMethodName: {cairn.UserReader, scopeCluster, localRead},

	pb.NodeService_GetNodeRestart_FullMethodName: {cairn.UserOperator, scopeCluster, localRead},
	pb.NodeService_SetNodeRestart_FullMethodName: {cairn.UserOperator, scopeCluster, localChange},
	pb.NodeService_RestartNode_FullMethodName:    {cairn.UserOperator, scopeCluster, leaderChange},

	pb.PoolService_ListPools_FullMethodName:        {cairn.UserReader, scopeCluster, leaderRead},
	pb.PoolService_GetPool_FullMethodName:          {cairn.UserReader, scopeCluster, leaderRead},
	pb.PoolService_FreezePool_FullMethodName:       {cairn.UserOperator, scopeCluster, leaderChange},
	pb.PoolService_AddPool_FullMethodName:          {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.PoolService_RemovePool_FullMethodName:       {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.PoolService_ReplacePool_FullMethodName:      {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.PoolService_ListPoolObjects_FullMethodName:  {cairn.UserOperator, scopeCluster, localRead},
	pb.PoolService_DeletePoolObject_FullMethodName: {cairn.UserOperator, scopeCluster, leaderChange},

	pb.UserService_CreateUser_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.UserService_ListUsers_FullMethodName:  {cairn.UserAdmin, scopeCluster, localRead},
	pb.UserService_DeleteUser_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	// Any user may open the console, because it grants no rights beyond the user's role.
	pb.UserService_CreateLogin_FullMethodName: {cairn.UserReader, scopeProject, localRead},
	pb.UserService_RefreshUser_FullMethodName: {cairn.UserReader, scopeProject, leaderChange},

	// Any user may manage API tokens, because a token never has more rights than its creator.
	pb.TokenService_CreateToken_FullMethodName: {cairn.UserReader, scopeProject, leaderChange},
	pb.TokenService_ListTokens_FullMethodName:  {cairn.UserReader, scopeProject, localRead},
	pb.TokenService_DeleteToken_FullMethodName: {cairn.UserReader, scopeProject, leaderChange},

	pb.RoleService_GrantRole_FullMethodName:  {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.RoleService_RevokeRole_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.RoleService_ListRoles_FullMethodName:  {cairn.UserReader, scopeProject, localRead},

	pb.AccountService_CreateAccount_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.AccountService_GetAccount_FullMethodName:    {anyUser, scopeProject, localRead},
	pb.AccountService_ListAccounts_FullMethodName:  {cairn.UserAdmin, scopeCluster, localRead},
	pb.AccountService_UpdateAccount_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.AccountService_SetPassword_FullMethodName:   {anyUser, scopeProject, leaderChange},
	pb.AccountService_AssignRole_FullMethodName:    {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.AccountService_UnassignRole_FullMethodName:  {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.AccountService_RevokeSession_FullMethodName: {anyUser, scopeProject, leaderChange},

	pb.ProjectService_CreateProject_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.ProjectService_GetProject_FullMethodName:    {anyUser, scopeProject, localRead},
	pb.ProjectService_ListProjects_FullMethodName:  {anyUser, scopeProject, localRead},
	pb.ProjectService_UpdateProject_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},
	pb.ProjectService_DeleteProject_FullMethodName: {cairn.UserAdmin, scopeCluster, leaderChange},

	healthpb.Health_Check_FullMethodName: {cairn.UserReader, scopeProject, localRead},
	healthpb.Health_List_FullMethodName:  {cairn.UserReader, scopeProject, localRead},
	healthpb.Health_Watch_FullMethodName: {cairn.UserReader, scopeProject, localRead},

	reflectionpb.ServerReflection_ServerReflectionInfo_FullMethodName:    {cairn.UserReader, scopeProject, localRead},
	reflectionalpha.ServerReflection_ServerReflectionInfo_FullMethodName: {cairn.UserReader, scopeProject, localRead},
}

// needsCertificate reports whether the method requires an unrestricted client certificate. Such a
// method issues a credential that would escape the limits of an API token or a restricted
// principal: the credential is stronger, or remains valid after a revocation.
func needsCertificate(method string) bool {
	switch method {
	case pb.UserService_CreateUser_FullMethodName, pb.UserService_RefreshUser_FullMethodName,
		pb.UserService_CreateLogin_FullMethodName, pb.NodeService_CreateNodeToken_FullMethodName:
		return true
	}
	return false
}

// revealsClusterKeys reports whether the method returns or sets a secret that opens the cluster's
// keys. With those, the caller could act as a node and break locks.
func revealsClusterKeys(method string) bool {
	switch method {
	case pb.NodeService_CreateNodeToken_FullMethodName, pb.ClusterService_PlanStateBackups_FullMethodName,
		pb.ClusterService_LockCluster_FullMethodName, pb.ClusterService_ReplaceRecoveryKey_FullMethodName:
		return true
	}
	return false
}

// needsLogin reports whether the method requires a certificate or a password login. With such a
// method, an API token could create access that remains after the token has ended.
func needsLogin(method string) bool {
	switch method {
	case pb.AccountService_CreateAccount_FullMethodName, pb.AccountService_UpdateAccount_FullMethodName,
		pb.AccountService_SetPassword_FullMethodName, pb.AccountService_AssignRole_FullMethodName:
		return true
	}
	return false
}

// roleRank orders the roles by privilege. Unknown roles have rank 0.
var roleRank = map[cairn.UserRole]int{cairn.UserReader: 1, cairn.UserMember: 2, cairn.UserOperator: 3, cairn.UserAdmin: 4}

// isPeerMethod reports whether the method belongs to the peer protocol, which only nodes may call.
func isPeerMethod(method string) bool { return strings.HasPrefix(method, "/cairn.peer.") }

// isHealthMethod reports whether the method belongs to the gRPC health service, which nodes may
// also call in their own name.
func isHealthMethod(method string) bool {
	return strings.HasPrefix(method, "/"+healthpb.Health_ServiceDesc.ServiceName+"/")
}
