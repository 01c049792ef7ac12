package fsm

// Op identifies a command type in the log. Op numbers are append-only: a released number keeps its
// meaning and its command's fields forever.
type Op uint8

// The op numbers of all commands. 255 is reserved as the marker of a bundle.
const (
	OpInitCluster      Op = 1
	OpCheckpoint       Op = 2
	OpCreateJoinToken  Op = 3
	OpConsumeJoinToken Op = 4
	OpDeleteJoinToken  Op = 5
	OpRegisterNode     Op = 6
	OpSetNodeState     Op = 7
	OpDrainNode        Op = 8
	OpRemoveNode       Op = 9
	OpRegisterPools    Op = 10
	OpFreezePool       Op = 11
	OpRemovePool       Op = 191
	OpCreateUser       Op = 12
	OpDeleteUser       Op = 13
	OpCreateType       Op = 14
	OpDeleteType       Op = 15
	OpSetQuota         Op = 16
	OpChangeQuota      Op = 17
	OpSetLimits        Op = 244
	OpCreateShare      Op = 20
	OpDeleteShare      Op = 21
	OpResizeShare      Op = 22
	OpRevertShare      Op = 23
	OpUpdateShare      Op = 24
	OpSetSize          Op = 25
	OpUnmanageShare    Op = 27
	OpCancelTask       Op = 28
	OpStopTask         Op = 29
	OpCreateSnapshot   Op = 30
	OpDeleteSnapshot   Op = 31
	OpManageSnapshot   Op = 32
	OpUnmanageSnapshot Op = 33
	OpSetSchedule      Op = 34
	OpCutScheduled     Op = 35
	OpExpireSnapshot   Op = 36
	OpLockSnapshot     Op = 75
	OpSetMaxLock       Op = 76
	OpAllowAccess      Op = 40
	OpDenyAccess       Op = 41
	OpSetAccess        Op = 42
	OpResetPassword    Op = 140
	OpReportReplica    Op = 50
	OpReportReplicas   Op = 51
	OpAddReplica       Op = 60
	OpRemoveReplica    Op = 61
	OpResyncReplica    Op = 62
	OpPromoteShare     Op = 63
	OpFailoverShares   Op = 64
	OpGiveWay          Op = 65
	OpPutAside         Op = 66
	OpMarkCorrupt      Op = 160

	OpCreateFromSnapshot Op = 26
	OpCreateFencedShare  Op = 70
	OpSetServiceAddress  Op = 71

	OpMoveShare   Op = 72
	OpCutOver     Op = 73
	OpAdvanceMove Op = 74

	OpRestoreShare Op = 110
	OpRetypeShare  Op = 111
	OpOfferShare   Op = 112
	OpAcceptShare  Op = 113

	OpPlaceElsewhere Op = 114
	OpDeleteOrphan   Op = 115

	OpStartImport   Op = 205
	OpStartExport   Op = 206
	OpRenewLease    Op = 207
	OpExpireLease   Op = 208
	OpAdvanceImport Op = 209

	OpCreateAPIToken Op = 220
	OpDeleteAPIToken Op = 221
	OpGrantRole      Op = 222
	OpRevokeRole     Op = 223
	OpCreateAccount  Op = 224
	OpUpdateAccount  Op = 225
	OpAssignRole     Op = 226
	OpUnassignRole   Op = 227
	OpRevokeSession  Op = 228
	OpCreateProject  Op = 229
	OpUpdateProject  Op = 230
	OpDeleteProject  Op = 231

	OpAnnotate       Op = 236
	OpPutDocument    Op = 237
	OpDeleteDocument Op = 238
	OpUpdateSnapshot Op = 239
	OpUpdateAccess   Op = 240

	OpCreateGroup Op = 80
	OpUpdateGroup Op = 81
	OpDeleteGroup Op = 82

	OpCreateGroupSnapshot Op = 83
	OpCutGroupSnapshot    Op = 84
	OpCommitGroupSnapshot Op = 85
	OpFailGroupSnapshot   Op = 86
	OpDeleteGroupSnapshot Op = 87
	OpRevertGroup         Op = 88
	OpCreateGroupFrom     Op = 89

	OpCreateGroupType     Op = 248
	OpUpdateGroupType     Op = 249
	OpDeleteGroupType     Op = 250
	OpUpdateGroupSnapshot Op = 251

	OpCutScheduledGroup   Op = 96
	OpExpireGroupSnapshot Op = 97
	OpPromoteGroup        Op = 98

	OpPlanBackups   Op = 130
	OpRestoreState  Op = 131
	OpRecoverQuorum Op = 139

	OpPlanStateBackups  Op = 103
	OpRecordStateBackup Op = 104
	OpSetOwnership      Op = 105
	OpRebuildCluster    Op = 106
	OpResumeRefill      Op = 107

	OpReplaceAuthority Op = 132
	OpFinishAuthority  Op = 133
	OpRefreshUser      Op = 134
	OpReportFill       Op = 135

	OpCreateShares Op = 136

	OpUpdateType Op = 232

	OpReportLoops Op = 185

	OpReportDuplicate Op = 186
	OpSetNetworkFault Op = 197

	OpSetSecondNetwork       Op = 162
	OpReportSecondInterfaces Op = 163
	OpSetPathFaults          Op = 164

	OpLockCluster        Op = 52
	OpReplaceRecoveryKey Op = 53
	OpReportLocked       Op = 54

	OpRecordUnplacedShare Op = 187

	OpCreateFileServer Op = 138

	OpStartBackup  Op = 200
	OpStartRestore Op = 201
	OpStartAttempt Op = 202
	OpEndAttempt   Op = 203

	OpOverwriteVolume Op = 252
	OpStartReimage    Op = 253

	OpExpireShare      Op = 210
	OpExpireTask       Op = 211
	OpStartRebalance   Op = 212
	OpAdvanceRebalance Op = 213
	OpFinishRebalance  Op = 214

	OpCreateSegmentRange     Op = 141
	OpDeleteSegmentRange     Op = 142
	OpCreateShareNetwork     Op = 143
	OpUpdateShareNetwork     Op = 144
	OpDeleteShareNetwork     Op = 145
	OpCreateSecurityService  Op = 146
	OpUpdateSecurityService  Op = 147
	OpDeleteSecurityService  Op = 148
	OpDeclareServerSupport   Op = 149
	OpManageShareServer      Op = 150
	OpDeleteShareServer      Op = 151
	OpExpireShareServer      Op = 152
	OpReportShareServer      Op = 153
	OpMoveShareServer        Op = 154
	OpCutOverShareServer     Op = 155
	OpCancelShareServerMove  Op = 156
	OpAdvanceShareServerMove Op = 157

	OpClaimMirrors  Op = 158
	OpChangeMirrors Op = 159

	OpAddAddressRange      Op = 165
	OpRemoveAddressRange   Op = 166
	OpAssignServiceAddress Op = 167

	OpStartScrub      Op = 170
	OpReportScrub     Op = 171
	OpReportChecksums Op = 172

	OpAdvanceEncryption Op = 37

	OpSetRegistrations Op = 173

	OpAdvanceConversion  Op = 175
	OpReuniteShareServer Op = 177

	OpClaimTask           Op = 178
	OpReleaseTask         Op = 179
	OpStartBackupDeletion Op = 180
	OpUpdateRepository    Op = 181

	OpSetMaintenance   Op = 188
	OpReportPoolSearch Op = 189
	OpReportSlowPool   Op = 190

	OpReportStopping Op = 195
	OpHandOverShare  Op = 196
	OpRetire         Op = 193

	OpPutSetting    Op = 198
	OpDeleteSetting Op = 199

	OpPutAlert    Op = 215
	OpDeleteAlert Op = 216
	OpRecordAlert Op = 217

	OpRecordClock Op = 246

	OpUpdateUserGroup Op = 235

	OpSetWrappingKey   Op = 18
	OpRewrapVolumeKeys Op = 19

	OpReportComparison   Op = 218
	OpFinishVerification Op = 219
)

// ops maps each op number to the constructor of its command.
var ops = map[Op]func() Command{
	OpInitCluster:      func() Command { return new(InitCluster) },
	OpCheckpoint:       func() Command { return new(Checkpoint) },
	OpRecordClock:      func() Command { return new(RecordClock) },
	OpCreateJoinToken:  func() Command { return new(CreateJoinToken) },
	OpConsumeJoinToken: func() Command { return new(ConsumeJoinToken) },
	OpDeleteJoinToken:  func() Command { return new(DeleteJoinToken) },
	OpRegisterNode:     func() Command { return new(RegisterNode) },
	OpSetNodeState:     func() Command { return new(SetNodeState) },
	OpUpdateRepository: func() Command { return new(UpdateRepository) },
	OpSetMaintenance:   func() Command { return new(SetMaintenance) },
	OpReportStopping:   func() Command { return new(ReportStopping) },
	OpHandOverShare:    func() Command { return new(HandOverShare) },
	OpDrainNode:        func() Command { return new(DrainNode) },
	OpRetire:           func() Command { return new(Retire) },
	OpRemoveNode:       func() Command { return new(RemoveNode) },
	OpRegisterPools:    func() Command { return new(RegisterPools) },
	OpReportPoolSearch: func() Command { return new(ReportPoolSearch) },
	OpFreezePool:       func() Command { return new(FreezePool) },
	OpRemovePool:       func() Command { return new(RemovePool) },
	OpCreateUser:       func() Command { return new(CreateUser) },
	OpDeleteUser:       func() Command { return new(DeleteUser) },
	OpCreateType:       func() Command { return new(CreateType) },
	OpDeleteType:       func() Command { return new(DeleteType) },
	OpUpdateType:       func() Command { return new(UpdateType) },
	OpSetQuota:         func() Command { return new(SetQuota) },
	OpChangeQuota:      func() Command { return new(ChangeQuota) },
	OpSetLimits:        func() Command { return new(SetLimits) },
	OpCreateShare:      func() Command { return new(CreateShare) },
	OpDeleteShare:      func() Command { return new(DeleteShare) },
	OpResizeShare:      func() Command { return new(ResizeShare) },
	OpRevertShare:      func() Command { return new(RevertShare) },
	OpUpdateShare:      func() Command { return new(UpdateShare) },
	OpSetSize:          func() Command { return new(SetSize) },
	OpUnmanageShare:    func() Command { return new(UnmanageShare) },
	OpCancelTask:       func() Command { return new(CancelTask) },
	OpStopTask:         func() Command { return new(StopTask) },
	OpCreateSnapshot:   func() Command { return new(CreateSnapshot) },
	OpDeleteSnapshot:   func() Command { return new(DeleteSnapshot) },
	OpManageSnapshot:   func() Command { return new(ManageSnapshot) },
	OpUnmanageSnapshot: func() Command { return new(UnmanageSnapshot) },
	OpSetSchedule:      func() Command { return new(SetSchedule) },
	OpCutScheduled:     func() Command { return new(CutScheduled) },
	OpExpireSnapshot:   func() Command { return new(ExpireSnapshot) },
	OpLockSnapshot:     func() Command { return new(LockSnapshot) },
	OpSetMaxLock:       func() Command { return new(SetMaxLock) },
	OpAllowAccess:      func() Command { return new(AllowAccess) },
	OpDenyAccess:       func() Command { return new(DenyAccess) },
	OpSetAccess:        func() Command { return new(SetAccess) },
	OpResetPassword:    func() Command { return new(ResetPassword) },
	OpReportLoops:      func() Command { return new(ReportLoops) },
	OpReportReplica:    func() Command { return new(ReportReplica) },
	OpReportReplicas:   func() Command { return new(ReportReplicas) },
	OpAddReplica:       func() Command { return new(AddReplica) },
	OpRemoveReplica:    func() Command { return new(RemoveReplica) },
	OpResyncReplica:    func() Command { return new(ResyncReplica) },
	OpPromoteShare:     func() Command { return new(PromoteShare) },
	OpFailoverShares:   func() Command { return new(FailoverShares) },
	OpGiveWay:          func() Command { return new(GiveWay) },
	OpPutAside:         func() Command { return new(PutAside) },
	OpMarkCorrupt:      func() Command { return new(MarkCorrupt) },

	OpCreateFromSnapshot: func() Command { return new(CreateFromSnapshot) },
	OpCreateFencedShare:  func() Command { return new(CreateFencedShare) },
	OpSetServiceAddress:  func() Command { return new(SetServiceAddress) },

	OpMoveShare:   func() Command { return new(MoveShare) },
	OpCutOver:     func() Command { return new(CutOver) },
	OpAdvanceMove: func() Command { return new(AdvanceMove) },

	OpRestoreShare: func() Command { return new(RestoreShare) },
	OpRetypeShare:  func() Command { return new(RetypeShare) },
	OpOfferShare:   func() Command { return new(OfferShare) },
	OpAcceptShare:  func() Command { return new(AcceptShare) },

	OpExpireShare:      func() Command { return new(ExpireShare) },
	OpExpireTask:       func() Command { return new(ExpireTask) },
	OpStartRebalance:   func() Command { return new(StartRebalance) },
	OpAdvanceRebalance: func() Command { return new(AdvanceRebalance) },
	OpFinishRebalance:  func() Command { return new(FinishRebalance) },
	OpPlaceElsewhere:   func() Command { return new(PlaceElsewhere) },
	OpDeleteOrphan:     func() Command { return new(DeleteOrphan) },
	OpStartImport:      func() Command { return new(StartImport) },
	OpStartExport:      func() Command { return new(StartExport) },
	OpRenewLease:       func() Command { return new(RenewLease) },
	OpExpireLease:      func() Command { return new(ExpireLease) },
	OpAdvanceImport:    func() Command { return new(AdvanceImport) },

	OpCreateAPIToken: func() Command { return new(CreateAPIToken) },
	OpDeleteAPIToken: func() Command { return new(DeleteAPIToken) },
	OpGrantRole:      func() Command { return new(GrantRole) },
	OpRevokeRole:     func() Command { return new(RevokeRole) },
	OpCreateAccount:  func() Command { return new(CreateAccount) },
	OpUpdateAccount:  func() Command { return new(UpdateAccount) },
	OpAssignRole:     func() Command { return new(AssignRole) },
	OpUnassignRole:   func() Command { return new(UnassignRole) },
	OpRevokeSession:  func() Command { return new(RevokeSession) },
	OpCreateProject:  func() Command { return new(CreateProject) },
	OpUpdateProject:  func() Command { return new(UpdateProject) },
	OpDeleteProject:  func() Command { return new(DeleteProject) },

	OpCreateGroup: func() Command { return new(CreateGroup) },
	OpUpdateGroup: func() Command { return new(UpdateGroup) },
	OpDeleteGroup: func() Command { return new(DeleteGroup) },

	OpCreateGroupSnapshot: func() Command { return new(CreateGroupSnapshot) },
	OpCutGroupSnapshot:    func() Command { return new(CutGroupSnapshot) },
	OpCommitGroupSnapshot: func() Command { return new(CommitGroupSnapshot) },
	OpFailGroupSnapshot:   func() Command { return new(FailGroupSnapshot) },
	OpDeleteGroupSnapshot: func() Command { return new(DeleteGroupSnapshot) },
	OpRevertGroup:         func() Command { return new(RevertGroup) },
	OpCreateGroupFrom:     func() Command { return new(CreateGroupFrom) },

	OpCreateGroupType:     func() Command { return new(CreateGroupType) },
	OpUpdateGroupType:     func() Command { return new(UpdateGroupType) },
	OpDeleteGroupType:     func() Command { return new(DeleteGroupType) },
	OpUpdateGroupSnapshot: func() Command { return new(UpdateGroupSnapshot) },
	OpAnnotate:            func() Command { return new(Annotate) },
	OpPutDocument:         func() Command { return new(PutDocument) },
	OpDeleteDocument:      func() Command { return new(DeleteDocument) },
	OpUpdateSnapshot:      func() Command { return new(UpdateSnapshot) },
	OpUpdateAccess:        func() Command { return new(UpdateAccess) },

	OpCutScheduledGroup:   func() Command { return new(CutScheduledGroup) },
	OpExpireGroupSnapshot: func() Command { return new(ExpireGroupSnapshot) },
	OpPromoteGroup:        func() Command { return new(PromoteGroup) },

	OpPlanBackups:   func() Command { return new(PlanBackups) },
	OpStartBackup:   func() Command { return new(StartBackup) },
	OpStartRestore:  func() Command { return new(StartRestore) },
	OpStartAttempt:  func() Command { return new(StartAttempt) },
	OpEndAttempt:    func() Command { return new(EndAttempt) },
	OpRestoreState:  func() Command { return new(RestoreState) },
	OpRecoverQuorum: func() Command { return new(RecoverQuorum) },

	OpPlanStateBackups:  func() Command { return new(PlanStateBackups) },
	OpRecordStateBackup: func() Command { return new(RecordStateBackup) },
	OpSetOwnership:      func() Command { return new(SetOwnership) },
	OpRebuildCluster:    func() Command { return new(RebuildCluster) },
	OpResumeRefill:      func() Command { return new(ResumeRefill) },

	OpOverwriteVolume: func() Command { return new(OverwriteVolume) },
	OpStartReimage:    func() Command { return new(StartReimage) },

	OpReplaceAuthority: func() Command { return new(ReplaceAuthority) },
	OpFinishAuthority:  func() Command { return new(FinishAuthority) },
	OpRefreshUser:      func() Command { return new(RefreshUser) },
	OpReportDuplicate:  func() Command { return new(ReportDuplicate) },
	OpSetNetworkFault:  func() Command { return new(SetNetworkFault) },

	OpSetSecondNetwork:       func() Command { return new(SetSecondNetwork) },
	OpReportSecondInterfaces: func() Command { return new(ReportSecondInterfaces) },
	OpSetPathFaults:          func() Command { return new(SetPathFaults) },
	OpReportFill:             func() Command { return new(ReportFill) },
	OpReportSlowPool:         func() Command { return new(ReportSlowPool) },

	OpCreateShares: func() Command { return new(CreateShares) },

	OpLockCluster:        func() Command { return new(LockCluster) },
	OpReplaceRecoveryKey: func() Command { return new(ReplaceRecoveryKey) },
	OpReportLocked:       func() Command { return new(ReportLocked) },

	OpRecordUnplacedShare: func() Command { return new(RecordUnplacedShare) },

	OpCreateFileServer: func() Command { return new(CreateFileServer) },

	OpCreateSegmentRange:     func() Command { return new(CreateSegmentRange) },
	OpDeleteSegmentRange:     func() Command { return new(DeleteSegmentRange) },
	OpCreateShareNetwork:     func() Command { return new(CreateShareNetwork) },
	OpUpdateShareNetwork:     func() Command { return new(UpdateShareNetwork) },
	OpDeleteShareNetwork:     func() Command { return new(DeleteShareNetwork) },
	OpCreateSecurityService:  func() Command { return new(CreateSecurityService) },
	OpUpdateSecurityService:  func() Command { return new(UpdateSecurityService) },
	OpDeleteSecurityService:  func() Command { return new(DeleteSecurityService) },
	OpDeclareServerSupport:   func() Command { return new(DeclareServerSupport) },
	OpManageShareServer:      func() Command { return new(ManageShareServer) },
	OpDeleteShareServer:      func() Command { return new(DeleteShareServer) },
	OpExpireShareServer:      func() Command { return new(ExpireShareServer) },
	OpReportShareServer:      func() Command { return new(ReportShareServer) },
	OpMoveShareServer:        func() Command { return new(MoveShareServer) },
	OpCutOverShareServer:     func() Command { return new(CutOverShareServer) },
	OpCancelShareServerMove:  func() Command { return new(CancelShareServerMove) },
	OpAdvanceShareServerMove: func() Command { return new(AdvanceShareServerMove) },

	OpClaimMirrors:  func() Command { return new(ClaimMirrors) },
	OpChangeMirrors: func() Command { return new(ChangeMirrors) },

	OpAdvanceEncryption: func() Command { return new(AdvanceEncryption) },

	OpSetRegistrations: func() Command { return new(SetRegistrations) },

	OpReportComparison:   func() Command { return new(ReportComparison) },
	OpFinishVerification: func() Command { return new(FinishVerification) },

	OpUpdateUserGroup: func() Command { return new(UpdateUserGroup) },

	OpSetWrappingKey:   func() Command { return new(SetWrappingKey) },
	OpRewrapVolumeKeys: func() Command { return new(RewrapVolumeKeys) },

	OpPutAlert:    func() Command { return new(PutAlert) },
	OpDeleteAlert: func() Command { return new(DeleteAlert) },
	OpRecordAlert: func() Command { return new(RecordAlert) },

	OpPutSetting:    func() Command { return new(PutSetting) },
	OpDeleteSetting: func() Command { return new(DeleteSetting) },

	OpAddAddressRange:      func() Command { return new(AddAddressRange) },
	OpRemoveAddressRange:   func() Command { return new(RemoveAddressRange) },
	OpAssignServiceAddress: func() Command { return new(AssignServiceAddress) },

	OpClaimTask:           func() Command { return new(ClaimTask) },
	OpReleaseTask:         func() Command { return new(ReleaseTask) },
	OpStartBackupDeletion: func() Command { return new(StartBackupDeletion) },

	OpStartScrub:      func() Command { return new(StartScrub) },
	OpReportScrub:     func() Command { return new(ReportScrub) },
	OpReportChecksums: func() Command { return new(ReportChecksums) },

	OpAdvanceConversion:  func() Command { return new(AdvanceConversion) },
	OpReuniteShareServer: func() Command { return new(ReuniteShareServer) },
}

// Command is one change to the replicated state. Only this package implements it.
type Command interface {
	opCode() Op
	// idempotencyTarget identifies the object of the command by a string that stays the same when
	// the request is retried. It prevents reuse of an idempotency token for another object.
	idempotencyTarget() string
	// apply validates the command and changes the state, or returns an error that wraps a sentinel
	// of package cairn.
	apply(tx *Tx) (id string, err error)
}
