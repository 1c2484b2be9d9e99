/* The operations on numbers whose results C leaves to the processor. They give the results of GCC on x86-64, because logs hold scripts
   that ran there. build.rs also forbids fused multiply-adds, and makes `char` signed. */

#ifndef numbers_h
#define numbers_h

#include <math.h>
#include <stdint.h>
#include <string.h>

/* NaN and numbers out of range become the lowest integer. */
static inline int32_t number_to_int32(double n) { return fabs(n) < 0x1p31 ? (int32_t)n : INT32_MIN; }
static inline int64_t number_to_int64(double n) { return fabs(n) < 0x1p63 ? (int64_t)n : INT64_MIN; }

static inline uint64_t number_to_uint64(double n) {
  return n >= 0x1p63 ? (uint64_t)number_to_int64(n - 0x1p63) ^ (uint64_t)1 << 63 : (uint64_t)number_to_int64(n);
}

/* A script can print the sign of a NaN. It is that of the first operand that is a NaN, and else negative. */
static inline double number_result(double result, double a, double b) {
  if (__builtin_expect(!isnan(result), 1)) return result;
  uint64_t bits = (uint64_t)1 << 63;
  if (isnan(a) || isnan(b)) memcpy(&bits, isnan(a) ? &a : &b, sizeof bits);
  bits |= 0x7ff8000000000000;
  memcpy(&result, &bits, sizeof bits);
  return result;
}

static inline double number_sqrt(double n) { return number_result(sqrt(n), n, n); }
static inline double number_fmod(double a, double b) { return number_result(fmod(a, b), a, b); }
/* A rounding instruction would change a signalling NaN. */
static inline double number_floor(double n) { return isnan(n) ? n : floor(n); }
static inline double number_ceil(double n) { return isnan(n) ? n : ceil(n); }

#endif
