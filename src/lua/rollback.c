/* Returns a Lua state to a checkpoint, in a time that does not depend on the code that it has loaded.

   While the collector is stopped, new objects gather at the heads of its lists, so they can be freed without marking. The mutable parts of
   the older objects are copied back. A state that has changed in any other way is left alone, and the caller makes a new one. */

#define LUA_CORE

#include <stdlib.h>
#include <string.h>

#include "ldo.h"
#include "lfunc.h"
#include "lgc.h"
#include "lmem.h"
#include "lstate.h"
#include "lstring.h"
#include "ltable.h"

/* Room for an ordinary run. These sizes decide when a script pays for more, so changing one needs a new feature level. */
enum { STACK_SLOTS = 256, FRAMES = 16, SPARE_STRINGS = 512, BUFFER_BYTES = 256 };
/* The string table is compared in blocks of this many chains. */
enum { BLOCK = 32 };

/* Bytes of the state, and where their copy is. */
typedef struct Region {
  void *at;
  uint32_t size, offset;
} Region;

typedef struct List {
  char *bytes;
  size_t size, capacity;
} List;

/* A table as it was, and where the copies of its parts are. Unlike the hash part, the array part may have been resized. */
typedef struct SavedTable {
  Table *table;
  Table old;
  uint32_t nodes, node_bytes, array;
} SavedTable;

/* These two are most of what is saved, and have loops of their own. */
typedef struct Environment {
  Table **at, *old;
} Environment;

typedef struct Upvalue {
  TValue *at, old;
} Upvalue;

typedef struct Checkpoint {
  lua_State *L;
  GCObject *newest;
  lu_int32 strings;
  uint32_t chains;
  int stack_size, frames;
  ptrdiff_t top, limit;
  List copies;
  List fixed; /* regions that must be unchanged */
  List environments, upvalues, tables;
} Checkpoint;

#define each(Type, item, list) for (Type *item = (Type *)(list).bytes; (char *)item != (list).bytes + (list).size; item++)

static uint32_t append(List *list, const void *bytes, size_t size) {
  size_t offset = list->size;
  list->size += (size + 7) / 8 * 8;
  if (list->size > list->capacity) {
    list->capacity = 2 * list->size;
    list->bytes = realloc(list->bytes, list->capacity);
    if (!list->bytes || list->size > UINT32_MAX) abort();
  }
  if (size) memcpy(list->bytes + offset, bytes, size);
  return offset;
}

static void fix(Checkpoint *saved, void *at, size_t size) {
  Region region = {at, size, append(&saved->copies, at, size)};
  if (size) append(&saved->fixed, &region, sizeof region);
}

#define fix_field(field) fix(saved, &(field), sizeof(field))

static void save_table(Checkpoint *saved, Table *table) {
  /* Tables without a hash part share a constant node. */
  bool is_shared = table->lsizenode == 0 && table->lastfree == table->node && ttisnil(gkey(table->node));
  size_t node_bytes = is_shared ? 0 : sizenode(table) * sizeof(Node), array_bytes = table->sizearray * sizeof(TValue);
  /* The host remembers what it has put into the registry. */
  if (table == hvalue(registry(saved->L))) {
    fix_field(table->node);
    fix_field(table->lsizenode);
    fix_field(table->metatable);
    fix_field(table->lastfree);
    fix_field(table->array);
    fix_field(table->sizearray);
    fix(saved, table->node, node_bytes);
    fix(saved, table->array, array_bytes);
    node_bytes = 0;
  }
  uint32_t nodes = append(&saved->copies, table->node, node_bytes), array = append(&saved->copies, table->array, array_bytes);
  append(&saved->tables, &(SavedTable){table, *table, nodes, node_bytes, array}, sizeof(SavedTable));
}

/* `mlua` keeps its references on the stack of a thread. A slot that it has used and cleared differs in all but its type. */
static void save_thread(Checkpoint *saved, lua_State *thread) {
  fix(saved, thread, sizeof *thread);
  for (StkId slot = thread->stack; slot < thread->top; slot++) {
    fix_field(slot->tt);
    if (iscollectable(slot)) fix_field(slot->value.gc);
  }
}

static void save_object(Checkpoint *saved, GCObject *object) {
  switch (object->gch.tt) {
    case LUA_TTABLE:
      save_table(saved, &object->h);
      break;
    case LUA_TUPVAL:
      append(&saved->upvalues, &(Upvalue){&object->uv.u.value, object->uv.u.value}, sizeof(Upvalue));
      break;
    case LUA_TFUNCTION:
      append(&saved->environments, &(Environment){&object->cl.c.env, object->cl.c.env}, sizeof(Environment));
      if (object->cl.c.isC) fix(saved, object->cl.c.upvalue, object->cl.c.nupvalues * sizeof(TValue));
      break;
    case LUA_TUSERDATA:
      fix_field(object->u.uv.metatable);
      fix_field(object->u.uv.env);
      break;
    case LUA_TTHREAD:
      if (&object->th != saved->L) save_thread(saved, &object->th);
  }
}

static bool is_idle(lua_State *L) { return L->ci == L->base_ci && !L->openupval && G(L)->gcstate == GCSpause && !G(L)->tmudata; }

/* Makes room for a run, and for so many further strings before it. The state must have no memory limit, here and below. */
void checkpoint_prepare(lua_State *L, uint32_t strings) {
  if (!is_idle(L)) return;
  if (L->stacksize < STACK_SLOTS) luaD_reallocstack(L, STACK_SLOTS);
  if (L->size_ci < FRAMES) luaD_reallocCI(L, FRAMES);
  luaZ_resizebuffer(L, &G(L)->buff, BUFFER_BYTES);
  luaS_resize(L, twoto(ceillog2(G(L)->strt.nuse + strings + SPARE_STRINGS)));
}

/* Makes room for a run again, if a script has brought more strings than that. */
void checkpoint_make_room(lua_State *L) {
  if ((lu_int32)G(L)->strt.size < G(L)->strt.nuse + SPARE_STRINGS) checkpoint_prepare(L, 0);
}

/* NULL if a call or a collection is in progress. It changes nothing that a script could notice. */
Checkpoint *checkpoint_take(lua_State *L) {
  global_State *g = G(L);
  Checkpoint *saved = L == g->mainthread && is_idle(L) ? calloc(1, sizeof *saved) : NULL;
  if (!saved) return NULL;
  /* Every collection overwrites this, and its sweep never restores it. */
  g->estimate = MAX_LUMEM;
  *saved = (Checkpoint){L, g->rootgc, g->strt.nuse, 0, L->stacksize, L->size_ci, L->top - L->stack, L->ci->top - L->stack};
  saved->chains = append(&saved->copies, g->strt.hash, g->strt.size * sizeof(GCObject *));
  /* The regions are compared in order, so each comes after those that show that it still exists. */
  fix_field(g->estimate);
  fix_field(g->strt.size);
  fix_field(g->mt);
  fix_field(gt(L)->value.gc);
  /* New userdata, which would need their finalizers, are linked here. */
  fix_field(L->next);
  for (GCObject *object = g->rootgc; object; object = object->gch.next) save_object(saved, object);
  return saved;
}

static void free_object(lua_State *L, GCObject *object) {
  switch (object->gch.tt) {
    case LUA_TTABLE: luaH_free(L, &object->h); break;
    case LUA_TFUNCTION: luaF_freeclosure(L, &object->cl); break;
    case LUA_TUPVAL: luaF_freeupval(L, &object->uv); break;
    case LUA_TPROTO: luaF_freeproto(L, &object->p); break;
    /* This puts its open upvalues at the head of the list. */
    case LUA_TTHREAD: luaE_freethread(L, &object->th); break;
  }
}

static void free_strings(const Checkpoint *saved) {
  stringtable *table = &G(saved->L)->strt;
  GCObject **old = (GCObject **)(saved->copies.bytes + saved->chains), **now = table->hash;
  for (; table->nuse > saved->strings; old += BLOCK, now += BLOCK) {
    if (memcmp(old, now, BLOCK * sizeof *now) == 0) continue;
    for (int chain = 0; chain < BLOCK; chain++) {
      for (GCObject *string; (string = now[chain]) != old[chain]; table->nuse--) {
        now[chain] = string->gch.next;
        luaM_freemem(saved->L, string, sizestring(gco2ts(string)));
      }
    }
  }
}

/* Calls `function` with a constant size where it can, so that the compiler inlines it. */
#define sized(function, a, b, size) \
  ((size) == 8 ? function(a, b, 8) : (size) == 16 ? function(a, b, 16) : (size) == 4 ? function(a, b, 4) : (size) == 1 ? function(a, b, 1) : function(a, b, size))

/* It only frees and shrinks, so it raises no error. If it returns false, it has changed nothing. */
bool checkpoint_restore(const Checkpoint *saved) {
  lua_State *L = saved->L;
  global_State *g = G(L);
  const char *copies = saved->copies.bytes;
  if (!is_idle(L) || L->top - L->stack != saved->top || L->size_ci < saved->frames || g->buff.buffsize < BUFFER_BYTES) return false;
  each(Region, region, saved->fixed) {
    if (sized(memcmp, region->at, copies + region->offset, region->size)) return false;
  }
  bool differs = false;
  each(Environment, it, saved->environments) differs |= *it->at != it->old;
  each(SavedTable, it, saved->tables) {
    differs |= (it->table->node != it->old.node) | (it->table->lsizenode != it->old.lsizenode) | (it->table->sizearray < it->old.sizearray);
  }
  if (differs) return false;

  for (GCObject *object; (object = g->rootgc) != saved->newest; free_object(L, object)) g->rootgc = object->gch.next;
  free_strings(saved);
  each(Upvalue, it, saved->upvalues) *it->at = it->old;
  each(SavedTable, it, saved->tables) {
    Table *table = it->table;
    int size = it->old.sizearray;
    if (table->sizearray != size) luaM_reallocvector(L, table->array, table->sizearray, size, TValue);
    table->sizearray = size;
    table->flags = it->old.flags;
    table->metatable = it->old.metatable;
    table->lastfree = it->old.lastfree;
    if (it->node_bytes) memcpy(table->node, copies + it->nodes, it->node_bytes);
    if (size) memcpy(table->array, copies + it->array, size * sizeof(TValue));
  }
  L->ci->top = L->stack + saved->limit;
  if (L->stacksize != saved->stack_size) luaD_reallocstack(L, saved->stack_size - 1 - EXTRA_STACK);
  if (L->size_ci != saved->frames) luaD_reallocCI(L, saved->frames);
  if (g->buff.buffsize != BUFFER_BYTES) luaZ_resizebuffer(L, &g->buff, BUFFER_BYTES);
  return true;
}

void checkpoint_free(Checkpoint *saved) {
  free(saved->copies.bytes);
  free(saved->fixed.bytes);
  free(saved->environments.bytes);
  free(saved->upvalues.bytes);
  free(saved->tables.bytes);
  free(saved);
}
