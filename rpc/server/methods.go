package server

import (
	"strings"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionalpha "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// scope says whose things a method is about.
type scope uint8

const (
	// scopeProject: of one project. Who is bound to a project may call it, and the handler lets him see that project only.
	scopeProject scope = iota
	// scopeCluster: of the cluster. Only for those who are bound to no project.
	scopeCluster
)

// effect says whether a method changes something, and where it runs.
type effect uint8

const (
	// isRead changes nothing, and runs on the node that was called.
	isRead effect = iota
	// isLeaderRead changes nothing, and needs the telemetry that only the leader has.
	isLeaderRead
	// isChange is forwarded to the leader. Every change is audited, and its request has a Mutation.
	isChange
	// isLocalChange is a change that the called node handles itself.
	isLocalChange
)

func (e effect) changes() bool      { return e == isChange || e == isLocalChange }
func (e effect) runsOnLeader() bool { return e == isChange || e == isLeaderRead }

// rule is what a method requires of its caller, and what it does.
type rule struct {
	least cairn.UserRole
	scope scope
	effect
}

// methods is every method that a user may call. A method that is missing here is refused.
var methods = map[string]rule{
	pb.ShareService_CreateShare_FullMethodName:       {cairn.UserMember, scopeProject, isChange},
	pb.ShareService_CreateShares_FullMethodName:      {cairn.UserMember, scopeProject, isChange},
	pb.ShareService_GetShare_FullMethodName:          {cairn.UserReader, scopeProject, isRead},
	pb.ShareService_ListShares_FullMethodName:        {cairn.UserReader, scopeProject, isRead},
	pb.ShareService_DeleteShare_FullMethodName:       {cairn.UserMember, scopeProject, isChange},
	pb.ShareService_RestoreShare_FullMethodName:      {cairn.UserMember, scopeProject, isChange},
	pb.ShareService_ResizeShare_FullMethodName:       {cairn.UserMember, scopeProject, isChange},
	pb.ShareService_RevertShare_FullMethodName:       {cairn.UserMember, scopeProject, isChange},
	pb.ShareService_UpdateShare_FullMethodName:       {cairn.UserMember, scopeProject, isChange},
	pb.ShareService_SetServiceAddress_FullMethodName: {cairn.UserOperator, scopeCluster, isChange},
	pb.ShareService_ManageShare_FullMethodName:       {cairn.UserOperator, scopeCluster, isChange},
	pb.ShareService_UnmanageShare_FullMethodName:     {cairn.UserOperator, scopeCluster, isChange},
	pb.ShareService_MoveShare_FullMethodName:         {cairn.UserOperator, scopeProject, isChange},
	pb.ShareService_RetypeShare_FullMethodName:       {cairn.UserMember, scopeProject, isChange},
	pb.ShareService_OfferShare_FullMethodName:        {cairn.UserMember, scopeProject, isChange},
	pb.ShareService_AcceptShare_FullMethodName:       {cairn.UserMember, scopeProject, isChange},
	pb.ShareService_CutOverShare_FullMethodName:      {cairn.UserOperator, scopeProject, isChange},

	pb.VolumeService_AttachVolume_FullMethodName:    {cairn.UserMember, scopeProject, isChange},
	pb.VolumeService_DetachVolume_FullMethodName:    {cairn.UserMember, scopeProject, isChange},
	pb.VolumeService_ExportVolume_FullMethodName:    {cairn.UserMember, scopeProject, isChange},
	pb.VolumeService_ImportVolume_FullMethodName:    {cairn.UserMember, scopeProject, isChange},
	pb.VolumeService_RenewLease_FullMethodName:      {cairn.UserMember, scopeProject, isChange},
	pb.VolumeService_ListAttachments_FullMethodName: {cairn.UserReader, scopeProject, isRead},

	pb.ReplicaService_AddReplica_FullMethodName:    {cairn.UserMember, scopeProject, isChange},
	pb.ReplicaService_RemoveReplica_FullMethodName: {cairn.UserMember, scopeProject, isChange},
	pb.ReplicaService_ListReplicas_FullMethodName:  {cairn.UserReader, scopeProject, isLeaderRead},
	pb.ReplicaService_ResyncReplica_FullMethodName: {cairn.UserMember, scopeProject, isChange},
	pb.ReplicaService_PromoteShare_FullMethodName:  {cairn.UserOperator, scopeProject, isChange},
	pb.ReplicaService_DrillShare_FullMethodName:    {cairn.UserOperator, scopeProject, isRead},

	pb.SnapshotService_CreateSnapshot_FullMethodName:   {cairn.UserMember, scopeProject, isChange},
	pb.SnapshotService_GetSnapshot_FullMethodName:      {cairn.UserReader, scopeProject, isRead},
	pb.SnapshotService_ListSnapshots_FullMethodName:    {cairn.UserReader, scopeProject, isRead},
	pb.SnapshotService_DeleteSnapshot_FullMethodName:   {cairn.UserMember, scopeProject, isChange},
	pb.SnapshotService_ManageSnapshot_FullMethodName:   {cairn.UserOperator, scopeProject, isChange},
	pb.SnapshotService_UnmanageSnapshot_FullMethodName: {cairn.UserOperator, scopeProject, isChange},
	pb.SnapshotService_SetSchedule_FullMethodName:      {cairn.UserMember, scopeProject, isChange},
	pb.SnapshotService_ListSchedules_FullMethodName:    {cairn.UserReader, scopeProject, isRead},

	pb.GroupService_CreateGroup_FullMethodName: {cairn.UserMember, scopeProject, isChange},
	pb.GroupService_GetGroup_FullMethodName:    {cairn.UserReader, scopeProject, isRead},
	pb.GroupService_ListGroups_FullMethodName:  {cairn.UserReader, scopeProject, isRead},
	pb.GroupService_UpdateGroup_FullMethodName: {cairn.UserMember, scopeProject, isChange},
	pb.GroupService_DeleteGroup_FullMethodName: {cairn.UserMember, scopeProject, isChange},

	pb.GroupService_CreateGroupSnapshot_FullMethodName: {cairn.UserMember, scopeProject, isChange},
	pb.GroupService_GetGroupSnapshot_FullMethodName:    {cairn.UserReader, scopeProject, isRead},
	pb.GroupService_ListGroupSnapshots_FullMethodName:  {cairn.UserReader, scopeProject, isRead},
	pb.GroupService_DeleteGroupSnapshot_FullMethodName: {cairn.UserMember, scopeProject, isChange},
	pb.GroupService_RevertGroup_FullMethodName:         {cairn.UserMember, scopeProject, isChange},
	pb.GroupService_PromoteGroup_FullMethodName:        {cairn.UserOperator, scopeProject, isChange},

	pb.BackupService_CreateBackup_FullMethodName:    {cairn.UserOperator, scopeCluster, isChange},
	pb.BackupService_ListBackups_FullMethodName:     {cairn.UserOperator, scopeCluster, isRead},
	pb.BackupService_DeleteBackup_FullMethodName:    {cairn.UserOperator, scopeCluster, isLocalChange},
	pb.BackupService_RestoreBackup_FullMethodName:   {cairn.UserOperator, scopeCluster, isChange},
	pb.BackupService_PlanBackups_FullMethodName:     {cairn.UserOperator, scopeCluster, isChange},
	pb.BackupService_ListBackupPlans_FullMethodName: {cairn.UserOperator, scopeCluster, isRead},

	pb.AccessService_AllowAccess_FullMethodName:   {cairn.UserMember, scopeProject, isChange},
	pb.AccessService_DenyAccess_FullMethodName:    {cairn.UserMember, scopeProject, isChange},
	pb.AccessService_SetAccess_FullMethodName:     {cairn.UserMember, scopeProject, isChange},
	pb.AccessService_ResetPassword_FullMethodName: {cairn.UserMember, scopeProject, isChange},
	pb.AccessService_ListAccess_FullMethodName:    {cairn.UserReader, scopeProject, isRead},

	pb.TaskService_ListTasks_FullMethodName:  {cairn.UserReader, scopeProject, isRead},
	pb.TaskService_GetTask_FullMethodName:    {cairn.UserReader, scopeProject, isRead},
	pb.TaskService_WaitTask_FullMethodName:   {cairn.UserReader, scopeProject, isRead},
	pb.TaskService_CancelTask_FullMethodName: {cairn.UserMember, scopeProject, isChange},

	pb.TypeService_CreateType_FullMethodName: {cairn.UserAdmin, scopeCluster, isChange},
	pb.TypeService_ListTypes_FullMethodName:  {cairn.UserReader, scopeProject, isRead},
	pb.TypeService_GetType_FullMethodName:    {cairn.UserReader, scopeProject, isRead},
	pb.TypeService_DeleteType_FullMethodName: {cairn.UserAdmin, scopeCluster, isChange},

	pb.QuotaService_GetQuota_FullMethodName:   {cairn.UserReader, scopeProject, isRead},
	pb.QuotaService_SetQuota_FullMethodName:   {cairn.UserAdmin, scopeCluster, isChange},
	pb.QuotaService_ListQuotas_FullMethodName: {cairn.UserReader, scopeCluster, isRead},

	pb.EventService_ListEvents_FullMethodName:   {cairn.UserReader, scopeProject, isRead},
	pb.EventService_FollowEvents_FullMethodName: {cairn.UserReader, scopeProject, isRead},

	pb.ClusterService_GetClusterStatus_FullMethodName:   {cairn.UserReader, scopeCluster, isRead},
	pb.ClusterService_GetHealth_FullMethodName:          {cairn.UserReader, scopeProject, isRead},
	pb.ClusterService_TransferLeadership_FullMethodName: {cairn.UserOperator, scopeCluster, isChange},
	pb.ClusterService_Why_FullMethodName:                {cairn.UserReader, scopeProject, isRead},
	pb.ClusterService_GetHistory_FullMethodName:         {cairn.UserReader, scopeProject, isRead},
	pb.ClusterService_ExplainPlacement_FullMethodName:   {cairn.UserReader, scopeCluster, isLeaderRead},
	pb.ClusterService_SimulateLoss_FullMethodName:       {cairn.UserReader, scopeCluster, isLeaderRead},
	pb.ClusterService_StartRebalance_FullMethodName:     {cairn.UserOperator, scopeCluster, isChange},
	pb.ClusterService_PlanRebalance_FullMethodName:      {cairn.UserReader, scopeCluster, isLeaderRead},
	pb.ClusterService_GetAuthority_FullMethodName:       {cairn.UserReader, scopeProject, isRead},
	pb.ClusterService_ReplaceAuthority_FullMethodName:   {cairn.UserAdmin, scopeCluster, isChange},
	pb.ClusterService_FinishAuthority_FullMethodName:    {cairn.UserAdmin, scopeCluster, isChange},

	pb.NodeService_CreateNodeToken_FullMethodName: {cairn.UserAdmin, scopeCluster, isChange},
	pb.NodeService_ListNodeTokens_FullMethodName:  {cairn.UserAdmin, scopeCluster, isRead},
	pb.NodeService_DeleteNodeToken_FullMethodName: {cairn.UserAdmin, scopeCluster, isChange},
	pb.NodeService_ListNodes_FullMethodName:       {cairn.UserReader, scopeCluster, isRead},
	pb.NodeService_GetNode_FullMethodName:         {cairn.UserReader, scopeCluster, isRead},
	pb.NodeService_DrainNode_FullMethodName:       {cairn.UserOperator, scopeCluster, isChange},
	pb.NodeService_RemoveNode_FullMethodName:      {cairn.UserAdmin, scopeCluster, isChange},
	pb.NodeService_CheckNodeStop_FullMethodName:   {cairn.UserReader, scopeCluster, isRead},

	pb.PoolService_ListPools_FullMethodName:        {cairn.UserReader, scopeCluster, isLeaderRead},
	pb.PoolService_GetPool_FullMethodName:          {cairn.UserReader, scopeCluster, isLeaderRead},
	pb.PoolService_FreezePool_FullMethodName:       {cairn.UserOperator, scopeCluster, isChange},
	pb.PoolService_ReplacePool_FullMethodName:      {cairn.UserAdmin, scopeCluster, isChange},
	pb.PoolService_ListPoolObjects_FullMethodName:  {cairn.UserOperator, scopeCluster, isRead},
	pb.PoolService_DeletePoolObject_FullMethodName: {cairn.UserOperator, scopeCluster, isChange},

	pb.UserService_CreateUser_FullMethodName: {cairn.UserAdmin, scopeCluster, isChange},
	pb.UserService_ListUsers_FullMethodName:  {cairn.UserAdmin, scopeCluster, isRead},
	pb.UserService_DeleteUser_FullMethodName: {cairn.UserAdmin, scopeCluster, isChange},
	// Any user may open the console, which gives nobody more than his role.
	pb.UserService_CreateLogin_FullMethodName: {cairn.UserReader, scopeProject, isRead},
	pb.UserService_RefreshUser_FullMethodName: {cairn.UserReader, scopeProject, isChange},

	// A token is never stronger than the caller that creates it.
	pb.TokenService_CreateToken_FullMethodName: {cairn.UserReader, scopeProject, isChange},
	pb.TokenService_ListTokens_FullMethodName:  {cairn.UserReader, scopeProject, isRead},
	pb.TokenService_DeleteToken_FullMethodName: {cairn.UserReader, scopeProject, isChange},

	pb.RoleService_GrantRole_FullMethodName:  {cairn.UserAdmin, scopeCluster, isChange},
	pb.RoleService_RevokeRole_FullMethodName: {cairn.UserAdmin, scopeCluster, isChange},
	pb.RoleService_ListRoles_FullMethodName:  {cairn.UserReader, scopeProject, isRead},

	healthpb.Health_Check_FullMethodName: {cairn.UserReader, scopeProject, isRead},
	healthpb.Health_List_FullMethodName:  {cairn.UserReader, scopeProject, isRead},
	healthpb.Health_Watch_FullMethodName: {cairn.UserReader, scopeProject, isRead},

	reflectionpb.ServerReflection_ServerReflectionInfo_FullMethodName:    {cairn.UserReader, scopeProject, isRead},
	reflectionalpha.ServerReflection_ServerReflectionInfo_FullMethodName: {cairn.UserReader, scopeProject, isRead},
}

// needsCertificate reports whether the method issues a credential that would escape the limits of
// an API token or a narrowed principal: it is stronger, or remains valid after a revocation.
func needsCertificate(method string) bool {
	switch method {
	case pb.UserService_CreateUser_FullMethodName, pb.UserService_RefreshUser_FullMethodName,
		pb.UserService_CreateLogin_FullMethodName, pb.NodeService_CreateNodeToken_FullMethodName:
		return true
	}
	return false
}

// rank orders the roles.
var rank = map[cairn.UserRole]int{cairn.UserReader: 1, cairn.UserMember: 2, cairn.UserOperator: 3, cairn.UserAdmin: 4}

// isPeerMethod reports whether the method is node-to-node protocol, which only nodes may call.
func isPeerMethod(method string) bool { return strings.HasPrefix(method, "/cairn.peer.") }

// isHealthMethod reports whether the method is what nodes may call in their own name besides.
func isHealthMethod(method string) bool {
	return strings.HasPrefix(method, "/"+healthpb.Health_ServiceDesc.ServiceName+"/")
}
