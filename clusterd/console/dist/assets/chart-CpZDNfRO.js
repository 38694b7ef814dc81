const __vite__mapDeps=(i,m=__vite__mapDeps,d=(m.f||(m.f=["assets/plot-CI_A4dbx.js","assets/index-DE7a9Skv.js","assets/index-C8UW_s6R.css","assets/plot-Saz_VHki.css"])))=>i.map(i=>d[i]);
import{I as _,_ as o}from"./index-DE7a9Skv.js";const t=_(()=>o(()=>import("./plot-CI_A4dbx.js"),__vite__mapDeps([0,1,2,3])));export{t as C};
