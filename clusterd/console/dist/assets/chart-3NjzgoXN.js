const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-_KB6enmG.js","assets/index-DRi-4_w2.js","assets/index-C8UW_s6R.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{I as _,_ as o}from"./index-DRi-4_w2.js";const t=_(()=>o(()=>import("./plot-_KB6enmG.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
