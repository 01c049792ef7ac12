package fsm

import "reflect"

// Version returns the command version that c requires: the one that introduced the command or, if
// later, the newest field that it sets. c may be proposed only when View.CommandVersion is at least
// that.
func Version(c Command) uint32 {
	introduced := uint32(1)
	switch c.opCode() {
	case OpSetSize, OpStopTask, OpManageSnapshot, OpUnmanageSnapshot, OpCreateFencedShare, OpSetServiceAddress, OpChangeQuota, OpCreateFromSnapshot:
		introduced = 2
	case OpGiveWay, OpPutAside, OpSetSchedule, OpCutScheduled, OpExpireSnapshot, OpCreateGroup, OpUpdateGroup, OpDeleteGroup,
		OpCreateGroupSnapshot, OpCutGroupSnapshot, OpCommitGroupSnapshot, OpFailGroupSnapshot, OpDeleteGroupSnapshot, OpRevertGroup, OpCreateGroupFrom, OpMoveShare, OpCutOver, OpAdvanceMove,
		OpCutScheduledGroup, OpExpireGroupSnapshot, OpPromoteGroup, OpPlanBackups, OpRestoreShare, OpRetypeShare, OpOfferShare, OpAcceptShare, OpPlaceElsewhere, OpDeleteOrphan:
		introduced = 3
	case OpStartBackup, OpStartRestore, OpStartAttempt, OpEndAttempt, OpOverwriteVolume:
		introduced = TasksVersion
	case OpStartRebalance, OpAdvanceRebalance, OpFinishRebalance:
		introduced = TasksVersion
	case OpExpireShare, OpExpireTask:
		introduced = ExpiryVersion
	case OpCreateAPIToken, OpDeleteAPIToken, OpGrantRole, OpRevokeRole,
		OpCreateAccount, OpUpdateAccount, OpAssignRole, OpUnassignRole, OpRevokeSession, OpCreateProject, OpUpdateProject, OpDeleteProject:
		introduced = 8
	case OpUpdateType:
		introduced = 8
	case OpSetLimits:
		introduced = 8
	case OpCreateGroupType, OpUpdateGroupType, OpDeleteGroupType, OpUpdateGroupSnapshot:
		introduced = GroupTypesVersion
	case OpAnnotate, OpPutDocument, OpDeleteDocument, OpUpdateSnapshot, OpUpdateAccess:
		introduced = annotationsVersion
	case OpCreateSegmentRange, OpDeleteSegmentRange, OpCreateShareNetwork, OpUpdateShareNetwork, OpDeleteShareNetwork,
		OpCreateSecurityService, OpUpdateSecurityService, OpDeleteSecurityService,
		OpDeclareServerSupport, OpManageShareServer, OpDeleteShareServer, OpExpireShareServer, OpReportShareServer,
		OpMoveShareServer, OpCutOverShareServer, OpCancelShareServerMove, OpAdvanceShareServerMove:
		introduced = ShareNetworksVersion
	case OpCreateFileServer:
		introduced = fileServersVersion
	case OpClaimMirrors, OpChangeMirrors:
		introduced = MirrorsVersion
	case OpStartScrub, OpReportScrub:
		introduced = MirrorsVersion
	case OpSetRegistrations:
		introduced = RegistrationsVersion
	case OpReportChecksums:
		introduced = ChecksumsVersion
	case OpAdvanceConversion, OpReuniteShareServer:
		introduced = VolumeSharesVersion
	case OpSetNetworkFault:
		introduced = NetworkFaultsVersion
	case OpSetSecondNetwork, OpReportSecondInterfaces, OpSetPathFaults:
		introduced = secondNetworkVersion
	case OpPutAlert, OpDeleteAlert, OpRecordAlert:
		introduced = alertsVersion
	case OpAddAddressRange, OpRemoveAddressRange, OpAssignServiceAddress:
		introduced = addressRangesVersion
	case OpPutSetting, OpDeleteSetting:
		introduced = settingsVersion
	case OpUpdateRepository:
		introduced = RepositoryOwnersVersion
	case OpRemovePool:
		introduced = AddedPoolsVersion
	case OpReportDuplicate:
		introduced = machinesVersion
	case OpClaimTask, OpReleaseTask, OpStartBackupDeletion:
		introduced = CloudTasksVersion
	case OpSetMaintenance, OpReportPoolSearch, OpReportSlowPool:
		introduced = HealingVersion
	case OpReportStopping, OpHandOverShare:
		introduced = CleanStopVersion
	case OpRetire:
		introduced = RetirementVersion
	case OpMarkCorrupt:
		introduced = corruptVersion
	case OpStartImport, OpStartReimage, OpStartExport, OpRenewLease, OpExpireLease, OpAdvanceImport:
		introduced = TasksVersion
	case OpReplaceAuthority, OpFinishAuthority, OpRefreshUser, OpReportFill:
		introduced = 4
	case OpPlanStateBackups, OpRecordStateBackup, OpSetOwnership, OpRebuildCluster, OpResumeRefill:
		introduced = stateBackupsVersion
	case OpReportComparison, OpFinishVerification:
		introduced = VerificationVersion
	case OpUpdateUserGroup:
		introduced = UserGroupsVersion
	case OpSetWrappingKey, OpRewrapVolumeKeys, OpAdvanceEncryption:
		introduced = VolumeKeysVersion
	case OpLockCluster, OpReplaceRecoveryKey, OpReportLocked:
		introduced = clusterLockVersion
	case OpLockSnapshot, OpSetMaxLock:
		introduced = SnapshotLocksVersion
	case OpRecordClock:
		introduced = clockVersion
	case OpRecoverQuorum:
		introduced = HistoryVersion
	case OpRecordUnplacedShare:
		introduced = UnplacedVersion
	case OpCreateShares:
		introduced = 6
	case OpReportLoops, OpResetPassword:
		introduced = 8
	}
	return max(introduced, layoutOf(reflect.TypeOf(c)).requiredVersion(reflect.ValueOf(c)))
}
