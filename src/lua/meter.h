/* What meter.patch uses: the count of work, its prices, and replacements for functions of the C library. */

#ifndef meter_h
#define meter_h

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Work is counted in ticks. A tick is about the time to copy one value or to skip one empty slot. */
#define STEP_TICKS 16
/* Copying and hashing this many bytes is a tick. */
#define TICK_BYTES 2
/* The price of an instruction covers this many links of a hash chain, and this many values or slots. */
#define FREE_LINKS 4
#define FREE_TICKS 16
/* Following a pointer, which may miss the cache. */
#define LINK_TICKS 8

typedef struct Meter {
  int64_t left;    /* negative once the limit is passed */
  int64_t granted; /* `left` at the start, or -1 while nothing is counted */
  int64_t carried; /* the part of a step that the last stop did not report */
  bool enabled;
} Meter;

/* Lookups in a table get no Lua state, so the meter belongs to the thread. */
extern _Thread_local Meter lua_meter;

#define meter_add(ticks) ((void)(lua_meter.left -= (int64_t)(ticks)))
#define meter_exhausted() (lua_meter.left < 0)
/* Use it only where an allocation could fail too. */
#define meter_check(L) (meter_exhausted() ? luaD_throw(L, LUA_ERRMEM) : (void)0)
#define meter_link(count) (++(count) > FREE_LINKS ? meter_add(LINK_TICKS) : (void)0)

static inline void meter_bulk(int64_t ticks) {
  if (ticks > FREE_TICKS) meter_add(ticks);
}

struct lua_State;
void luaD_throw(struct lua_State *L, int errcode);

uint32_t meter_hash(const char *text, size_t len);
int meter_compare(const char *a, size_t a_len, const char *b, size_t b_len);
void meter_magnitude(double number);
void meter_print(char *out, double number);
double meter_strtod(const char *text, char **end);

#endif
