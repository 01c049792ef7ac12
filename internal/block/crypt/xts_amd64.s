//go:build !purego

#include "textflag.h"

// No branch and no address depends on a key or on data.

// The low half is the polynomial of GF(2^128). The high half carries a bit between the halves.
DATA carries<>+0(SB)/8, $0x87
DATA carries<>+8(SB)/8, $1
GLOBL carries<>(SB), RODATA|NOPTR, $16

// func subWord(w uint32) uint32
TEXT ·subWord(SB), NOSPLIT, $0-12
	MOVL w+0(FP), AX
	MOVQ AX, X0
	PSHUFD $0, X0, X0
	AESKEYGENASSIST $0, X0, X0
	MOVQ X0, AX
	MOVL AX, ret+8(FP)
	RET

// func invMixColumns(key *[4]uint32)
TEXT ·invMixColumns(SB), NOSPLIT, $0-8
	MOVQ key+0(FP), AX
	MOVOU (AX), X0
	AESIMC X0, X0
	MOVOU X0, (AX)
	RET

// MIDDLE applies a macro to the offsets of the round keys 1 to 13.
#define MIDDLE(M, OP) \
	M(OP, 16); M(OP, 32); M(OP, 48); M(OP, 64); M(OP, 80); M(OP, 96); M(OP, 112); \
	M(OP, 128); M(OP, 144); M(OP, 160); M(OP, 176); M(OP, 192); M(OP, 208)

#define ARGUMENTS \
	MOVQ keys+0(FP), AX; MOVQ tweakKeys+8(FP), BX; MOVQ dst+16(FP), DI; MOVQ src+24(FP), SI; \
	MOVQ count+32(FP), CX; MOVQ firstSector+40(FP), DX

// AES-NI processes 8 blocks at a time, in X0 to X7. X9 is the next tweak. The stack has the others.

#define TWEAK_ROUND(OP, key) MOVOU key(BX), X8; OP X8, X9

#define ROUND(OP, key) \
	MOVOU key(AX), X8; \
	OP X8, X0; OP X8, X1; OP X8, X2; OP X8, X3; OP X8, X4; OP X8, X5; OP X8, X6; OP X8, X7

// LOAD masks a block with the tweak, and doubles the tweak.
#define LOAD(at, X) \
	MOVOU at(SI), X; PXOR X9, X; MOVOU X9, at(SP); \
	PSHUFD $0x13, X9, X8; PADDQ X9, X9; PSRAL $31, X8; PAND X10, X8; PXOR X8, X9

#define STORE(at, X) MOVOU at(SP), X8; PXOR X8, X; MOVOU X, at(DI)

#define BLOCKS(M) M(0, X0); M(16, X1); M(32, X2); M(48, X3); M(64, X4); M(80, X5); M(96, X6); M(112, X7)

#define AESNI(OP, LAST) \
	MOVOU carries<>(SB), X10; \
sector: \
	MOVQ DX, X9; \
	TWEAK_ROUND(PXOR, 0); MIDDLE(TWEAK_ROUND, AESENC); TWEAK_ROUND(AESENCLAST, 224); \
	MOVQ $4, R8; \
quarter: \
	BLOCKS(LOAD); \
	ROUND(PXOR, 0); MIDDLE(ROUND, OP); ROUND(LAST, 224); \
	BLOCKS(STORE); \
	ADDQ $128, SI; ADDQ $128, DI; DECQ R8; JNZ quarter; \
	INCQ DX; DECQ CX; JNZ sector

// func encryptAESNI(keys, tweakKeys *schedule, dst, src *byte, count int, firstSector uint64)
TEXT ·encryptAESNI(SB), NOSPLIT, $128-48
	ARGUMENTS
	AESNI(AESENC, AESENCLAST)
	RET

// func decryptAESNI(keys, tweakKeys *schedule, dst, src *byte, count int, firstSector uint64)
TEXT ·decryptAESNI(SB), NOSPLIT, $128-48
	ARGUMENTS
	AESNI(AESDEC, AESDECLAST)
	RET

// VAES processes a sector at a time, in Z0 to Z7, with the tweaks in Z16 to Z23. X9 is the first
// tweak of the next sector, so that its rounds overlap with those of this one.

// The shifts that multiply the four lanes by 1, 2, 4 and 8.
DATA shifts<>+16(SB)/8, $1
DATA shifts<>+24(SB)/8, $1
DATA shifts<>+32(SB)/8, $2
DATA shifts<>+40(SB)/8, $2
DATA shifts<>+48(SB)/8, $3
DATA shifts<>+56(SB)/8, $3
GLOBL shifts<>(SB), RODATA|NOPTR, $64

#define WIDE_TWEAK_ROUND(OP, key) OP key(BX), X9, X9

#define NEXT_TWEAK \
	VMOVQ DX, X9; INCQ DX; \
	WIDE_TWEAK_ROUND(VPXOR, 0); MIDDLE(WIDE_TWEAK_ROUND, VAESENC); WIDE_TWEAK_ROUND(VAESENCLAST, 224)

#define WIDE_ROUND(OP, key) \
	VBROADCASTI32X4 key(AX), Z8; \
	OP Z8, Z0, Z0; OP Z8, Z1, Z1; OP Z8, Z2, Z2; OP Z8, Z3, Z3; \
	OP Z8, Z4, Z4; OP Z8, Z5, Z5; OP Z8, Z6, Z6; OP Z8, Z7, Z7

// REDUCE completes a multiplication. T has the shifted halves, and Z8 the bits that left them.
#define REDUCE(T) VPCLMULQDQ $0x01, Z10, Z8, Z11; VPSLLDQ $8, Z8, Z8; VPTERNLOGD $0x96, Z8, Z11, T

#define SHIFT(n, T) VPSRLQ $(64-n), Z16, Z8; VPSLLQ $n, Z16, T; REDUCE(T)

#define WIDE_LOAD(at, Z, T) VPXORD at(SI), T, Z
#define WIDE_STORE(at, Z, T) VPXORD T, Z, Z; VMOVDQU64 Z, at(DI)

#define WIDE_BLOCKS(M) \
	M(0, Z0, Z16); M(64, Z1, Z17); M(128, Z2, Z18); M(192, Z3, Z19); \
	M(256, Z4, Z20); M(320, Z5, Z21); M(384, Z6, Z22); M(448, Z7, Z23)

#define VAES(OP, LAST) \
	VBROADCASTI32X4 carries<>(SB), Z10; \
	VMOVDQU64 shifts<>(SB), Z12; \
	MOVQ $64, R8; VPBROADCASTQ R8, Z13; VPSUBQ Z12, Z13, Z13; \
	NEXT_TWEAK; \
sector: \
	VSHUFI32X4 $0, Z9, Z9, Z16; \
	NEXT_TWEAK; \
	VPSRLVQ Z13, Z16, Z8; VPSLLVQ Z12, Z16, Z16; REDUCE(Z16); \
	SHIFT(4, Z17); SHIFT(8, Z18); SHIFT(12, Z19); SHIFT(16, Z20); \
	SHIFT(20, Z21); SHIFT(24, Z22); SHIFT(28, Z23); \
	WIDE_BLOCKS(WIDE_LOAD); \
	WIDE_ROUND(VPXORD, 0); MIDDLE(WIDE_ROUND, OP); WIDE_ROUND(LAST, 224); \
	WIDE_BLOCKS(WIDE_STORE); \
	ADDQ $512, SI; ADDQ $512, DI; DECQ CX; JNZ sector; \
	VZEROUPPER

// func encryptVAES(keys, tweakKeys *schedule, dst, src *byte, count int, firstSector uint64)
TEXT ·encryptVAES(SB), NOSPLIT, $0-48
	ARGUMENTS
	VAES(VAESENC, VAESENCLAST)
	RET

// func decryptVAES(keys, tweakKeys *schedule, dst, src *byte, count int, firstSector uint64)
TEXT ·decryptVAES(SB), NOSPLIT, $0-48
	ARGUMENTS
	VAES(VAESDEC, VAESDECLAST)
	RET
